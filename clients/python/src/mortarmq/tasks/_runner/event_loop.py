"""The event loop on which a runner runs all `async` functions."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context

from ..._dispatcher.state import BLOCKED_AFTER
from ..._heartbeat import Heartbeat
from .execution import current_execution

_STOP_TIMEOUT = 1.0
_CHECK_INTERVAL = 0.25


class EventLoop:
    """An event loop that other code runs. Create it on the loop's thread, or before the loop starts."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.heartbeat = Heartbeat(loop)

    def call_soon(self, callback: Callable[..., object], *arguments: object) -> None:
        """Any thread may call it."""
        # The loop may have just closed.
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(callback, *arguments)

    def is_responsive(self) -> bool:
        """Waits until the loop runs a callback, or counts as blocked. Call it from another thread."""
        has_run = threading.Event()
        self.call_soon(has_run.set)
        while not has_run.wait(_CHECK_INTERVAL):
            if self.heartbeat.blocked_for() >= BLOCKED_AFTER:
                return False
        return True

    def submit(self, awaitable: Awaitable[object], context: Context) -> Future[BaseException | None]:
        """Awaits it on the loop in this very context. The result is its exception. Call it from another thread."""

        async def capture_error() -> BaseException | None:
            try:
                await awaitable
            except BaseException as error:
                return error
            return None

        # Only one thread can be in a context, so the caller is woken from another task, which has a different one.
        async def run() -> BaseException | None:
            return await asyncio.Task(capture_error(), context=context)

        return asyncio.run_coroutine_threadsafe(run(), self.loop)

    def close(self) -> None:
        self.call_soon(self.heartbeat.stop)


class OwnEventLoop(EventLoop):
    """Runs on a thread of its own, until `close`."""

    def __init__(self, fail: Callable[[BaseException], None]) -> None:
        super().__init__(asyncio.new_event_loop())
        self.loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
        self._fail = fail
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="mortarmq", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Cancels what still runs, but does not wait for a function that blocks the loop."""
        self._is_closed = True
        self.call_soon(self.loop.stop)
        self._thread.join(_STOP_TIMEOUT)

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self.loop):
                # A job can stop the loop, and asyncio lets these two exceptions of any task or callback escape from it.
                while not self._is_closed:
                    with suppress(SystemExit, KeyboardInterrupt):
                        self.loop.run_forever()
        except BaseException as error:
            if not self._is_closed:
                self._fail(error)


class _Executor(ThreadPoolExecutor):
    """Notes each call with its job. Canceling the job does not stop a call that has begun."""

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        call = super().submit(function, *args, **kwargs)
        if execution := current_execution.get():
            execution.thread_calls.add(call)
            call.add_done_callback(execution.thread_calls.discard)
        return call
