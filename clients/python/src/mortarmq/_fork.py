"""Keeps a forked child away from its parent's connections, messages and transactions."""

import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress

type ProcessId = tuple[int, int]
_fork_depth = 0


def process_id() -> ProcessId:
    """Differs from that of every ancestor.

    Neither part is enough: a pid can be reused, and a server that forks in C may not run Python's fork hooks.
    """
    return os.getpid(), _fork_depth


class PerProcess[T]:
    """A value that each process creates for itself.

    A child keeps its parent's value untouched. Closing a connection there could wait for a lock that no thread will
    release, end the parent's TLS session, or remove a socket from the parent's event loop.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[ProcessId, T] = {}

    def get(self) -> T:
        process = process_id()
        return self._values.get(process) or self._values.setdefault(process, self._create())


class ExitInChild:
    """Ends a process that was forked inside the `with` block when it leaves the block.

    It would otherwise go on to settle its parent's message, or to end its parent's database transaction.
    """

    def __enter__(self) -> None:
        self._pid = os.getpid()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if os.getpid() == self._pid:
            return

        status = 1
        try:
            if error is None:
                status = 0
            elif isinstance(error, SystemExit) and isinstance(error.code, int | None):
                status = error.code or 0
            else:
                traceback.print_exception(error)

            for stream in (sys.stdout, sys.stderr):
                with suppress(Exception):
                    stream.flush()
        finally:
            os._exit(status)


def _count_fork() -> None:
    global _fork_depth
    _fork_depth += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
