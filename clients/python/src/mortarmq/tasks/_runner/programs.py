"""The programs that an attempt has started. Only a process of the worker command tracks them."""

import functools
import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..._dispatcher.protocol import Killed, Report
from ..._sessions import end_programs, has_variable

_VARIABLE = "_MORTARMQ_ATTEMPT"
_ENV_POSITION = 10
_LINGER = 0.25


class Programs:
    """A variable marks their environment, so that a descendant is found even after its parent has ended."""

    def __init__(self, number: int, report: Report) -> None:
        self.are_started = False
        self._are_due = False
        self._report = report
        self._mark = str(number)
        self._children: set[subprocess.Popen[Any]] = set()
        """A program can overwrite its environment, and only Linux shows that."""

    def end(self) -> None:
        """Gives them a moment to end by themselves, and then kills them."""
        # A program may be handling a signal. If that was meant for the whole worker, the parent now learns of it too.
        if self.are_started and not self._are_due:
            time.sleep(_LINGER)
        self.kill()

    def kill(self) -> None:
        """Returns when they have ended. Several threads may call it at once."""
        if not self.are_started:
            return

        self._are_due = True
        children = {child.pid for child in self._children.copy() if child.returncode is None}
        entry = f"{_VARIABLE}={self._mark}"
        if end_programs(os.getpid(), lambda pid: pid in children or has_variable(pid, entry)):
            self._report(Killed())

        # Without `/proc`, only these are known.
        for child in self._children.copy():
            with suppress(OSError):
                if child.returncode is None and os.getsid(child.pid) == os.getpid():
                    os.kill(child.pid, signal.SIGKILL)

    def start(self, init: Callable[..., None], child: subprocess.Popen[Any], *args: Any, **options: Any) -> None:
        """Calls the constructor of `Popen`."""
        self.are_started = True
        if len(args) <= _ENV_POSITION:
            environment = os.environ if options.get("env") is None else options["env"]
            options["env"] = {**environment, _VARIABLE: self._mark}
        init(child, *args, **options)
        self._children -= {it for it in self._children.copy() if it.returncode is not None}
        self._children.add(child)


def track_programs(current: Callable[[], Programs | None]) -> None:
    """Covers `subprocess` and asyncio, but not `multiprocessing`, whose pools start processes for all jobs to share."""
    init = subprocess.Popen.__init__

    @functools.wraps(init)
    def start(child: subprocess.Popen[Any], /, *args: Any, **options: Any) -> None:
        if programs := current():
            programs.start(init, child, *args, **options)
        else:
            init(child, *args, **options)

    subprocess.Popen.__init__ = start  # type: ignore[method-assign, assignment]
