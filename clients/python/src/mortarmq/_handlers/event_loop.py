"""Runs `async` handlers on the caller's event loop. The lanes have threads, so they go on while a handler blocks it."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context

from .._context import copy_for_job
from .._dispatcher import protocol
from .._dispatcher.clock import monotonic
from .._dispatcher.state import Attempt
from .._heartbeat import Heartbeat
from .._retry import Request
from ..client import AsyncClient
from .runner import HandlerRunner, Options


class LoopRunner(HandlerRunner):
    _is_async = True

    def __init__(self, client: AsyncClient, options: Options) -> None:
        super().__init__(client._to_blocking(), options)
        self._async_client = client
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """By the number of their job. It changes only on the loop's thread."""
        self._has_ended = asyncio.Event()

    async def run(self) -> None:
        self._heartbeat = Heartbeat(self._loop)
        threading.Thread(target=self.serve, name="mortarmq", daemon=True).start()
        try:
            await self._has_ended.wait()
        finally:
            await self._close()

    def serve(self) -> None:
        super().serve()
        self._client.close()
        self.call_soon(self._has_ended.set)

    def call_soon(self, callback: Callable[..., object], *arguments: object) -> None:
        """Any thread or signal handler may call it."""
        # The loop may have just closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(callback, *arguments)

    async def _close(self) -> None:
        """After a cancellation of `run`, it waits for the running handlers. A second one cancels them."""
        try:
            self.lanes.stop()
            await self._has_ended.wait()
        finally:
            self._is_closed = True
            self._heartbeat.stop()
            for task in self._tasks.values():
                task.cancel()
            await asyncio.sleep(0)

    def _tick(self, now: float) -> None:
        current = asyncio.current_task(self._loop)
        holder = next((number for number in self._messages if self._tasks[number] is current), None)
        self._report(protocol.Heartbeat(self._heartbeat.blocked_for(), holder))
        self.dispatcher.caught_up_to = self._heartbeat.caught_up_to()
        super()._tick(now)

    def _start(self, attempts: list[Attempt]) -> None:
        self.call_soon(self._create_tasks, *attempts)

    def _create_tasks(self, *attempts: Attempt) -> None:
        for attempt in attempts:
            # An eager task factory would run the handler here, before its task is known.
            context = copy_for_job(self._context)
            self._tasks[attempt.number] = asyncio.Task(self._work(attempt), loop=self._loop, context=context)

    def _interrupt(self, number: int, timeout: float | None) -> None:
        super()._interrupt(number, timeout)
        self.call_soon(self._tasks[number].cancel)

    async def _work(self, attempt: Attempt) -> None:
        self._heartbeat.record_progress()
        with self._monitor.lock:
            may_run = self._begin(attempt, now := monotonic())
            successor = None if may_run else self._skip(attempt, now)

        if may_run:
            settlement = await self._run(attempt)
            self._heartbeat.record_progress()
            with self._monitor.lock:
                # A handler may swallow the cancellation at the end of `run`, and return without doing its work.
                successor = self._finish(attempt, protocol.STOPPED if self._is_closed else settlement, monotonic())
        if successor:
            self._create_tasks(successor)
        del self._tasks[attempt.number]

    async def _send(self, request: Request) -> None:
        await self._async_client._send(request)

    async def _sleep(self, seconds: float) -> None:
        # The job must still be reported. After the end of `run`, the caller does not continue.
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(seconds)
