"""A process that outlives a killed supervisor, to end the programs of its jobs."""

import os
import signal
from contextlib import suppress

from .._sessions import end_session
from .._signals import STOP_SIGNALS


class Watchdog:
    """Create it before any thread or child, because it forks.

    Only the supervisor has the writing end of the pipe, so the watchdog reads to the end exactly when that has ended.
    """

    def __init__(self) -> None:
        reader, self._writer = os.pipe()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        self._pid = os.fork()
        if not self._pid:
            try:
                os.close(self._writer)
                _watch(reader)
            finally:
                os._exit(0)

        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.close(reader)
        # A signal to the supervisor's process group must miss it.
        os.setpgid(self._pid, self._pid)

    def add(self, pid: int) -> None:
        """Call it before the child gets a job."""
        self._write(pid)

    def remove(self, pid: int) -> None:
        """Call it when the child and its programs have ended, because its pid can then be reused."""
        self._write(-pid)

    def close(self) -> None:
        """Returns when the remaining children and their programs have ended."""
        os.close(self._writer)
        with suppress(ChildProcessError):
            os.waitpid(self._pid, 0)

    def _write(self, number: int) -> None:
        with suppress(BrokenPipeError):
            os.write(self._writer, b"%d\n" % number)


def _watch(reader: int) -> None:
    children = set()
    with open(reader, "rb") as lines:
        for number in map(int, lines):
            if number > 0:
                children.add(number)
            else:
                children.discard(-number)
    for pid in children:
        end_session(pid)
