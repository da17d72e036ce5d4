"""Lets the same coroutines run on threads and in asyncio tasks.

They await only a runtime. The methods of `Threads` block instead of suspending, so there a coroutine runs to its end
in one step. An event loop beside the handler threads would cost a quarter of the throughput.
"""

import asyncio
import functools
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._coroutines import complete
from .._heartbeat import Heartbeat
from .._retry import Request
from ..client import AsyncClient, Client

type Condition = Callable[[], object]


class Threads:
    """A handler on a thread blocks no other."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._waiters: dict[Callable[[], None], Condition] = {}

    def spawn(self, loop: Coroutine[Any, Any, None]) -> threading.Thread:
        thread = threading.Thread(target=complete, args=(loop,), name="mortarmq", daemon=True)
        thread.start()
        return thread

    async def send(self, request: Request) -> Any:
        return self._client._send(request)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def wait(self, condition: Condition, timeout: float | None = None) -> None:
        """Returns when the condition has held, or after the timeout."""
        if not condition():
            event = threading.Event()
            with self.watch(condition, event.set):
                event.wait(timeout and min(timeout, threading.TIMEOUT_MAX))

    @contextmanager
    def watch(self, condition: Condition, wake: Callable[[], None]) -> Iterator[None]:
        """Calls `wake`, from any thread, when the condition holds."""
        self._waiters[wake] = condition
        try:
            if condition():
                wake()
            yield
        finally:
            self._waiters.pop(wake, None)

    def notify(self) -> None:
        """Checks the conditions of `watch`."""
        for wake, condition in self._waiters.copy().items():
            if condition() and self._waiters.pop(wake, None):
                wake()

    def blocked_for(self) -> float:
        return 0

    def caught_up_to(self) -> float:
        return time.monotonic()


class Tasks(Heartbeat):
    """The running event loop, with `threads` for the work that must continue while handlers block it."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._blocking_client = client._to_blocking()
        self.threads = Threads(self._blocking_client)
        super().__init__(asyncio.get_running_loop(), self.threads.notify)

    def call_soon(self, callback: Callable[..., object], *arguments: object) -> None:
        """Any thread may call it."""
        # The loop may have just closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(callback, *arguments)

    async def send(self, request: Request) -> Any:
        return await self._client._send(request)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait(self, condition: Condition, timeout: float | None = None) -> None:
        if not condition():
            event = asyncio.Event()
            with self.threads.watch(condition, functools.partial(self.call_soon, event.set)), suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await event.wait()

    def close(self) -> None:
        self._timer.cancel()
        self._blocking_client.close()


def is_current(task: asyncio.Task[None]) -> bool:
    """Any thread may call it."""
    return asyncio.current_task(task.get_loop()) is task
