"""The supervisor's handle of one child."""

import json
import logging
import os
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from .._dispatcher.clock import monotonic
from .._dispatcher.state import RunnerState
from .._signals import STOP_SIGNALS
from .channel import CHILD_VARIABLE, Channel, Exit, Log, Orders, ParentMessage
from .logs import fields_of


class Child:
    """Only the main thread may create one, because Linux kills a child when the thread that started it ends."""

    def __init__(self, runner: RunnerState, tasks: list[str] | None) -> None:
        own, other = socket.socketpair()
        try:
            self.process = start_process([other], tasks, is_relay=False)
        except OSError:
            own.close()
            raise

        # A child that is blocked must not block the supervisor.
        own.setblocking(False)
        self.channel = Channel(own)
        self.runner = runner
        self.is_first = tasks is None
        self.started_at = monotonic()
        self.exit_by: float | None = None
        """When it is killed, if it has no more jobs."""
        self._is_told_to_exit = False
        self.is_killed = False
        self.unlogged: deque[logging.LogRecord] = deque()
        """The records that it was sent and has not begun to emit, the oldest first."""
        runner.pid = self.process.pid

    @property
    def is_ending(self) -> bool:
        """Whether the supervisor has killed it, or told it to exit."""
        return self.is_killed or self._is_told_to_exit

    @property
    def is_serving(self) -> bool:
        return self.runner.send is not None and self.channel.is_open and not self.is_ending

    def send(self, message: ParentMessage) -> None:
        # The supervisor learns from the exit status that the child has ended.
        with suppress(OSError):
            self.channel.send(message)

    def log(self, record: logging.LogRecord) -> None:
        self.unlogged.append(record)
        self.send(Log(fields_of(record)))

    def end_by(self, deadline: float) -> None:
        """A channel closes just before a crash shows in the exit status, and that must not pass for a requested end."""
        self.exit_by = deadline
        self._is_told_to_exit = self.channel.is_open
        self.send(Exit())

    def kill(self) -> None:
        self.is_killed = True
        self.runner.is_retired = True
        kill_group(self.process)


def start_process(
    sockets: Sequence[socket.socket], tasks: list[str] | None, *, is_relay: bool
) -> subprocess.Popen[bytes]:
    """Runs this command line again, so that the child has the same interpreter flags, path and `sys.argv`.

    The sockets pass to the child, and are closed here. It leads a session, and so a process group for `kill_group`.
    With only a group of its own, it would be suspended when it reads from the terminal.
    """
    descriptors = [connection.fileno() for connection in sockets]
    orders = Orders(parent=os.getpid(), sockets=descriptors, tasks=tasks, is_relay=is_relay)
    environment = os.environ | {CHILD_VARIABLE: json.dumps(orders)}

    # The child inherits the mask, so that no signal reaches it before it has its handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        command = [sys.executable, *sys.orig_argv[1:]]
        return subprocess.Popen(command, env=environment, pass_fds=descriptors, start_new_session=True)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        for connection in sockets:
            connection.close()


def kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kills a child with most of its programs. Unlike `end_session`, it does not wait."""
    with suppress(OSError):
        os.killpg(process.pid, signal.SIGKILL)


def describe_end(status: int) -> str:
    if status >= 0:
        return f"exited with status {status}"
    with suppress(ValueError):
        return f"was killed by {signal.Signals(-status).name}"
    return f"was killed by signal {-status}"
