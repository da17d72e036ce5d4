"""The lock of a dispatcher, on which its threads also wait."""

import threading
from collections.abc import Callable

from .clock import monotonic


class Monitor:
    """A thread that leaves the `with` block wakes only the waiters whose conditions hold.

    A `threading.Condition` would wake every lane after every job. The lock is reentrant, because a runner in the same
    process may report an event while it is given a command.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._waiters: dict[threading.Lock, Callable[[], object]] = {}

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *exception: object) -> None:
        try:
            for gate in [gate for gate, condition in self._waiters.items() if condition()]:
                del self._waiters[gate]
                gate.release()
        finally:
            self._lock.release()

    def wait(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Leaves the `with` block until the condition holds, or until the timeout. Returns whether it holds."""
        deadline = None if timeout is None else monotonic() + timeout
        while not condition():
            left = -1 if deadline is None else deadline - monotonic()
            if deadline is not None and left <= 0:
                return False

            gate = threading.Lock()
            gate.acquire()
            try:
                self._waiters[gate] = condition
                self.__exit__()
                gate.acquire(timeout=left)
            finally:
                self._lock.acquire()
                self._waiters.pop(gate, None)
        return True
