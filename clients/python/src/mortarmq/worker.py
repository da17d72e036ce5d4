"""Workers, which run a handler for each message: on threads, or as asyncio tasks."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from ._durations import Duration, milliseconds, seconds
from ._fork import ProcessId, process_id
from ._handlers.checks import check_callable
from ._handlers.event_loop import LoopRunner
from ._handlers.runner import HandlerRunner, Options
from ._handlers.threads import ThreadRunner
from ._signals import remove_event_loop_handlers, reset_in_children, stop_on_signals
from .client import AsyncClient, Client
from .message import Delivery, log


class _BaseWorker[C: (Client, AsyncClient), R]:
    def __init__(
        self,
        client: C,
        topic: str,
        handler: Callable[[Delivery], R],
        *,
        group: str = "default",
        concurrency: int = 1,
        prefetch: int = 0,
        lease: Duration | None = None,
        grace: Duration = 25,
        handler_timeout: Duration | None = None,
        duplicates: float = 0,
    ) -> None:
        """Configures the worker. `run` starts it.

        Args:
            handler: Its return acks the message, and an exception nacks it. See also `Publish`, `Reject`, `Retry`
                and `Postpone`.
            group: The consumer group, which is created on first use. Its workers share the messages.
            concurrency: How many handlers run at once. With `order=key`, those of one key run one at a time.
            prefetch: How many further messages to lease in advance. Use about 200 for very short handlers.
                It is off under `rate_limit`, `max_leases`, a limit per key, `keep_latest` or `max_priority`.
            lease: Seconds until a message returns if this worker dies. Defaults to the group's `lease_ms`.
            grace: Seconds that running handlers get to finish when the worker stops.
            handler_timeout: Seconds after which a handler is told to stop. Once it has, its message is nacked.
            duplicates: For tests: the share of messages, from 0 to 1, that the handler is given twice.
        """
        lease = None if lease is None else seconds("lease", lease)
        grace = seconds("grace", grace)
        handler_timeout = None if handler_timeout is None else seconds("handler_timeout", handler_timeout)

        for is_valid, rule in (
            (concurrency >= 1, "concurrency must be at least 1"),
            (prefetch >= 0, "prefetch must be at least 0"),
            (lease is None or 1 <= lease <= 43_200, "lease must be from 1 to 43200 seconds"),
            (grace >= 0, "grace must be at least 0"),
            (handler_timeout is None or handler_timeout > 0, "handler_timeout must be above 0, or None"),
            (0 <= duplicates <= 1, "duplicates must be from 0 to 1"),
        ):
            if not is_valid:
                raise ValueError(rule)

        check_callable("handler", handler, "message")
        # The name stays as given, because it is part of the scope of recorded `idempotent` keys.
        if not group:
            log.warning("%s: the group is empty, so the worker consumes from the group `default`", topic)

        self._client: C = client
        lease_ms = None if lease is None else milliseconds("lease", lease)
        self._options = Options(
            topic, handler, group, concurrency, prefetch, lease_ms, grace, handler_timeout, duplicates
        )
        self._is_stopped = False
        # A forked child has none of the threads or tasks of its parent's run.
        self._stop_run: dict[ProcessId, Callable[[], None]] = {}
        self._check_types()

    def stop(self) -> None:
        """Makes `run` release the unstarted messages, finish the others and return. Any thread may call it.

        If the worker is not running, its next `run` returns at once.
        """
        self._is_stopped = True
        if stop := self._stop_run.get(process_id()):
            stop()

    def _check_types(self) -> None:
        raise NotImplementedError

    @contextmanager
    def _running(self, runner: HandlerRunner, stop: Callable[[], None], *, until_empty: bool) -> Iterator[None]:
        process = process_id()
        if process in self._stop_run:
            raise RuntimeError("the worker is already running")

        runner.lanes.until_empty = until_empty
        self._stop_run[process] = stop
        if self._is_stopped:
            runner.lanes.stop()

        try:
            with reset_in_children(remove_event_loop_handlers):
                yield
        finally:
            del self._stop_run[process]
            self._is_stopped = False

        if (failure := runner.dispatcher.failure) is not None:
            raise failure


class Worker(_BaseWorker[Client, object]):
    """Runs a function on threads. A thread cannot be interrupted, so a long handler should call `check_lease`."""

    def run(self, *, until_empty: bool = False) -> None:
        """Handles messages until `stop`, or on the main thread until SIGINT or SIGTERM. It outlasts outages.

        Args:
            until_empty: Also stop once the group has no unsettled message, not even a delayed one.

        Raises:
            RefusedError: The broker is unreachable at the start, or it rejects the credentials or a name.
            RuntimeError: Handlers that do not stop have held every slot for the grace period.
        """
        runner = ThreadRunner(self._client, self._options)
        with self._running(runner, runner.lanes.stop, until_empty=until_empty), stop_on_signals(self.stop):
            runner.run()

    def _check_types(self) -> None:
        if not isinstance(self._client, Client) or inspect.iscoroutinefunction(self._options.handler):
            raise TypeError("Worker needs a Client and a plain function; for asyncio, use AsyncWorker")


class AsyncWorker(_BaseWorker[AsyncClient, Awaitable[object]]):
    """Runs a coroutine function, in one task per message. The task is canceled by a lost lease or a timeout."""

    async def run(self, *, until_empty: bool = False) -> None:
        """As `Worker.run`, but without signal handlers. Canceling it has the effect of `stop`."""
        runner = LoopRunner(self._client, self._options)
        # A signal handler may call `stop` while the loop's thread is inside the monitor.
        with self._running(runner, functools.partial(runner.call_soon, runner.lanes.stop), until_empty=until_empty):
            await runner.run()

    def _check_types(self) -> None:
        if not isinstance(self._client, AsyncClient):
            raise TypeError("AsyncWorker needs an AsyncClient; for a Client, use Worker")
