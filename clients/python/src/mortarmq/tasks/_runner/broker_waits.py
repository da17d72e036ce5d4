"""Tells the dispatcher of the requests for which a job has to wait, and gives it a copy of their finished work.

The dispatcher stores the copy if the job is stopped, or its process ends, before the broker has taken the work.
"""

import threading
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import suppress

from ..._dispatcher.clock import monotonic
from ..._dispatcher.protocol import Answered, Unanswered, Write
from .execution import Execution

_SLOW_AFTER = 1.0
"""Most failovers end sooner. A job that gives up its slot may have to wait for a long job to get it back."""

_open: set[BrokerWait] = set()


class BrokerWait:
    """Surrounds a request and its repeats. A request that is answered soon causes no event.

    Args:
        unstored: Returns the finished work that depends on the request, or `None` if the job does not wait for it.
            Another thread calls it.
    """

    def __init__(self, execution: Execution, unstored: Callable[[], list[Write] | None]) -> None:
        self.execution = execution
        self._unstored = unstored
        self._began_at = monotonic()
        self._reported: list[Write] | None = None
        self._has_given_up_slot = False
        self._is_over = False
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        _open.add(self)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        execution = self.execution
        if error is not None and execution.was_stopped:
            self._report()
        with self._lock:
            self._is_over = True
        _open.discard(self)

        if self._has_given_up_slot:
            self._reclaim_slot()
        # The copy of a stopped job stays with the dispatcher, because a repeated write changes nothing.
        if self._reported is not None and not execution.was_stopped:
            execution._report(Answered(execution.number, id(self)))

    def report_if_slow(self) -> None:
        limit = min(_SLOW_AFTER, (self.execution.routine.info.timeout or 2 * _SLOW_AFTER) / 2)
        if self.execution.was_stopped or monotonic() > self._began_at + limit:
            self._report()

    def _report(self) -> None:
        execution = self.execution
        with self._lock:
            if self._is_over or (writes := self._unstored()) is None or writes == self._reported:
                return

            self._reported = writes
            execution._report(Unanswered(execution.number, id(self), self._began_at, writes))
            if not self._has_given_up_slot and not execution.was_stopped:
                self._has_given_up_slot = True
                execution.begin_wait()

    def _reclaim_slot(self) -> None:
        if slot := self.execution.request_slot():
            try:
                with self.execution.awaiting(slot), suppress(CancelledError):
                    slot.result()
            finally:
                self.execution.end_wait()


def report_slow_waits(is_own: Callable[[Execution], bool]) -> None:
    """A timer for each request would cost more than a save, so the runner calls this at each heartbeat."""
    for wait in _open.copy():
        if is_own(wait.execution):
            wait.report_if_slow()
