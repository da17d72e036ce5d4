"""Runs blocking handlers, on one thread for each slot."""

import queue
import threading
import time
from contextvars import Context, copy_context

from .._context import copy_for_job, empty_context
from .._coroutines import complete
from .._dispatcher.clock import monotonic
from .._dispatcher.state import Attempt
from .._retry import Request
from ..client import Client
from .runner import HandlerRunner, Options


class ThreadRunner(HandlerRunner):
    _is_async = False

    def __init__(self, client: Client, options: Options) -> None:
        super().__init__(client, options)
        self._ready: queue.SimpleQueue[Attempt | None] = queue.SimpleQueue()

    def run(self) -> None:
        concurrency = self._options.concurrency
        context = copy_context() if concurrency == 1 else empty_context()
        try:
            # A handler that ignores the end of the grace period must not keep the process alive.
            for _ in range(concurrency):
                threading.Thread(target=self._work, args=(context,), name="mortarmq", daemon=True).start()

            # This thread takes no lock meanwhile, so a signal handler can call `stop`.
            server = threading.Thread(target=self.serve, name="mortarmq", daemon=True)
            server.start()
            server.join()
        finally:
            self.lanes.stop()
            for _ in range(concurrency):
                self._ready.put(None)

    def _start(self, attempts: list[Attempt]) -> None:
        for attempt in attempts:
            if begun := self._begin_first(attempt, monotonic()):
                self._ready.put(begun)

    def _begin_first(self, attempt: Attempt | None, now: float) -> Attempt | None:
        """Begins this job, or else the first held one that may run in its slot."""
        while attempt and not self._begin(attempt, now):
            attempt = self._skip(attempt, now)
        return attempt

    def _work(self, context: Context) -> None:
        attempt = None
        while attempt := attempt or self._ready.get():
            settlement = copy_for_job(context).run(complete, self._run(attempt))
            with self._monitor.lock:
                attempt = self._begin_first(self._finish(attempt, settlement, now := monotonic()), now)

    async def _send(self, request: Request) -> None:
        self._client._send(request)

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)
