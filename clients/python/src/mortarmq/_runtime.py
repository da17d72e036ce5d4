"""Runs the loops of a worker as asyncio tasks or as threads.

The loops are coroutines, and await only a runtime. The methods of `Threads` block instead of suspending, so there a
coroutine runs to its end in one step. An event loop beside the handler threads would cost a quarter of the throughput.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar, cast

from ._retry import Request
from .client import AsyncClient, Client

T = TypeVar("T")
Condition = Callable[[], object]


class Threads:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._waiters: dict[threading.Event, Condition] = {}

    @staticmethod
    def run(coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs it on this thread."""
        try:
            coroutine.send(None)
        except StopIteration as end:
            return cast(T, end.value)
        raise AssertionError("the coroutine has awaited something other than this runtime")

    def spawn(self, loop: Coroutine[Any, Any, None]) -> threading.Thread:
        thread = threading.Thread(target=self.run, args=(loop,), name="mortarmq", daemon=True)
        thread.start()
        return thread

    async def send(self, request: Request) -> Any:
        return self._client._send(request)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def wait(self, condition: Condition, timeout: float | None = None) -> None:
        """Returns when the condition has held, or after the timeout."""
        if not condition():
            self._waiters[event := threading.Event()] = condition
            if not condition():
                event.wait(timeout and min(timeout, threading.TIMEOUT_MAX))
            del self._waiters[event]

    def notify(self) -> None:
        """Checks the conditions of `wait`."""
        for event, condition in self._waiters.copy().items():
            if condition():
                event.set()


class Tasks:
    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._waiters: dict[asyncio.Event, Condition] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def spawn(self, loop: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(loop))

    async def send(self, request: Request) -> Any:
        return await self._client._send(request)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait(self, condition: Condition, timeout: float | None = None) -> None:
        if not condition():
            self._waiters[event := asyncio.Event()] = condition
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(timeout):
                        await event.wait()
            finally:
                del self._waiters[event]

    def notify(self) -> None:
        for event, condition in self._waiters.items():
            if condition():
                event.set()

    async def aclose(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
