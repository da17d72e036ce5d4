"""The lock of a dispatcher, on which its threads also wait."""

import threading
from collections.abc import Callable
from typing import Protocol

from .clock import monotonic


class Gate(Protocol):
    """The place where one thread waits."""

    def wait(self, timeout: float | None) -> None:
        """Is called outside the monitor. It returns after `open`, and may return earlier."""

    def open(self) -> None: ...

    def collect(self) -> None:
        """Follows `wait`, inside the monitor."""


class Monitor:
    """A thread that leaves the `with` block wakes only the waiters whose conditions hold.

    A `threading.Condition` would wake every lane after every job. The lock is reentrant, because a runner in the same
    process may report an event while it is given a command.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        """A hot path may hold it directly, and call `wake` only after a change for which a thread may wait."""
        self._waiters: dict[Gate, Callable[[], object]] = {}

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *exception: object) -> None:
        try:
            self.wake()
        finally:
            self.lock.release()

    def wake(self) -> None:
        """Wakes the waiters whose conditions hold. Call it with `lock` held."""
        for gate in [gate for gate, condition in self._waiters.items() if condition()]:
            del self._waiters[gate]
            gate.open()

    def wait(self, condition: Callable[[], object], timeout: float | None = None, gate: Gate | None = None) -> bool:
        """Leaves the `with` block until the condition holds, or until the timeout. Returns whether it holds."""
        deadline = None if timeout is None else monotonic() + timeout
        while not condition():
            left = None if deadline is None else deadline - monotonic()
            if left is not None and left <= 0:
                return False
            self._wait_once(gate or _LockGate(), condition, left)
        return True

    def sleep(self, seconds: float, alarm: Callable[[], float]) -> None:
        """Returns early at the time of the alarm, which other threads may set meanwhile."""
        deadline = monotonic() + seconds
        with self:
            while (left := (due := min(deadline, alarm())) - monotonic()) > 0:
                self.wait(lambda: alarm() < due, left)

    def _wait_once(self, gate: Gate, condition: Callable[[], object], timeout: float | None) -> None:
        try:
            self._waiters[gate] = condition
            self.__exit__()
            gate.wait(timeout)
        finally:
            self.lock.acquire()
            self._waiters.pop(gate, None)
        gate.collect()


class _LockGate:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def wait(self, timeout: float | None) -> None:
        self._lock.acquire(timeout=-1 if timeout is None else timeout)

    def open(self) -> None:
        self._lock.release()

    def collect(self) -> None:
        pass
