"""Emits the supervisor's log records and spans in a child, which has the app's handlers and tracer."""

import logging
import queue
import threading
import traceback
from collections.abc import Callable

from .._dispatcher.requests import Settled, record_spans
from ..client import Client
from ..message import log
from .channel import Log, Logged

_BACKLOG_MAX = 10_000


class Telemetry:
    """Has a thread of its own, because the app's handlers may be slow or fail, and the child must still respond."""

    def __init__(self, client: Client, report: Callable[[Logged], None]) -> None:
        self._client = client
        self._report = report
        self._messages: queue.Queue[Log | Settled] = queue.Queue(_BACKLOG_MAX)
        threading.Thread(target=self._emit_all, name="mortarmq", daemon=True).start()

    def add(self, message: Log | Settled) -> None:
        try:
            self._messages.put_nowait(message)
        except queue.Full:
            if isinstance(message, Log):
                self._report(Logged())

    def flush(self) -> None:
        """The supervisor limits the time of a child's exit."""
        self._messages.join()

    def _emit_all(self) -> None:
        while True:
            message = self._messages.get()
            try:
                if isinstance(message, Log):
                    # The report comes first, or a crash during a handler would repeat the record.
                    self._report(Logged())
                    log.handle(logging.makeLogRecord(message.fields))
                else:
                    record_spans(self._client, message)
            except BaseException:
                traceback.print_exc()
            finally:
                self._messages.task_done()
