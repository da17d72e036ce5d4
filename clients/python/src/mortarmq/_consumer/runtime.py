"""Lets the same coroutines run on threads and in asyncio tasks.

They await only a runtime. The methods of `Threads` block instead of suspending, so there a coroutine runs to its end
in one step. An event loop beside the handler threads would cost a quarter of the throughput.
"""

import asyncio
import functools
import itertools
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

from .._retry import Request
from ..client import AsyncClient, Client

type Condition = Callable[[], object]

_HEARTBEAT = 0.25
_CATCH_UP_BEATS = 3
"""After a block, handlers get this many heartbeats to read what has arrived."""


class Heartbeat:
    """Notices when handlers block an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_beat: Callable[[], None] = lambda: None) -> None:
        self._loop, self._on_beat = loop, on_beat
        self._beats: tuple[float, ...] = ()
        self._beat()

    def record_progress(self) -> None:
        self._progress_at = time.monotonic()

    def blocked_for(self) -> float:
        """Seconds since the event loop was last seen to make progress."""
        return time.monotonic() - self._progress_at

    def caught_up_to(self) -> float:
        """The time up to which waiting handlers could read what has arrived. It lags during and after a block."""
        times = (*self._beats, time.monotonic())
        was_blocked = any(later - earlier > 2 * _HEARTBEAT for earlier, later in itertools.pairwise(times))
        return times[0] if was_blocked else times[-1]

    def stop(self) -> None:
        """Call it on the loop's thread."""
        self._timer.cancel()

    def _beat(self) -> None:
        self.record_progress()
        self._beats = (*self._beats[-_CATCH_UP_BEATS:], time.monotonic())
        self._on_beat()
        self._timer = self._loop.call_later(_HEARTBEAT, self._beat)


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


def complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on this thread. Everything that it awaits must block instead of suspending."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking coroutine has suspended")


def is_current(task: asyncio.Task[None]) -> bool:
    """Any thread may call it."""
    return asyncio.current_task(task.get_loop()) is task
