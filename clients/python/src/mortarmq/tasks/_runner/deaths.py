"""Keeps the exception of a job's fatal attempt, which cannot cross a pipe, until the broker has stored the death."""

import queue
import threading
import traceback
from collections.abc import Callable

from .._worker.protocol import Report


class DeathLog:
    """Writes on a thread of its own, because a slow handler of the app must not hold up the dispatcher."""

    def __init__(self, report: Report) -> None:
        self.records: dict[int, Callable[[bool], None]] = {}
        """By the number of the attempt. Each takes whether its job is dead."""
        self._report = report
        self._due: queue.SimpleQueue[tuple[int, bool] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def conclude(self, number: int, is_dead: bool) -> None:
        self._due.put((number, is_dead))
        if self._thread is None:
            self._thread = threading.Thread(target=self._write_all, name="mortarmq", daemon=True)
            self._thread.start()

    def close(self) -> None:
        """Waits for the records that are due."""
        if self._thread:
            self._due.put(None)
            self._thread.join()

    def _write_all(self) -> None:
        for number, is_dead in iter(self._due.get, None):
            # The report comes first, or a crash during a handler would have the dispatcher log the death again.
            self._report(("concluded", number))
            try:
                self.records.pop(number)(is_dead)
            except BaseException:
                traceback.print_exc()
