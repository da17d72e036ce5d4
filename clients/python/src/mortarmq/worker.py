"""Workers, which run a handler for each message: on threads, or as asyncio tasks."""

import asyncio
import functools
import inspect
import queue
import random
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import Context, copy_context

from ._consumer import Consumer, Options
from ._consumer.leases import ACK, RELEASE, Lease, Settlement
from ._consumer.runtime import Tasks, Threads, is_current
from ._context import copy_for_job, empty_context
from ._coroutines import complete
from ._durations import Duration, milliseconds, seconds
from ._fork import ProcessId, process_id
from ._handlers.checks import (
    OUTAGE_PAUSE,
    HandlerCall,
    SetupError,
    check_callable,
    find_mistake,
    is_outage,
)
from ._signals import remove_event_loop_handlers, reset_in_children, stop_on_signals
from .client import AsyncClient, Client
from .errors import Postpone, Reject, Retry
from .message import Delivery, Publish, handled, log

_REASON_MAX = 1024
"""In bytes. The broker keeps no more, and a proxy may refuse a longer URL."""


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
            handler_timeout: Seconds after which a handler is told to stop, and its message is nacked.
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
        self._handler, self._duplicates = handler, duplicates
        self._options = Options(
            topic, group, concurrency, prefetch, lease, grace, client._nodes.timeout, handler_timeout
        )
        self._is_stopped = False
        # A forked child has none of the threads or tasks of its parent's run.
        self._stop_consumer: dict[ProcessId, Callable[[BaseException | None], object]] = {}
        self._check_types()

    def stop(self) -> None:
        """Makes `run` release the unstarted messages, finish the others and return. Any thread may call it.

        If the worker is not running, its next `run` returns at once.
        """
        self._stop(None)

    def _check_types(self) -> None:
        raise NotImplementedError

    def _stop(self, failure: BaseException | None) -> None:
        self._is_stopped = True
        if stop := self._stop_consumer.get(process_id()):
            stop(failure)

    @contextmanager
    def _running(self, consumer: Consumer, stop: Callable[[BaseException | None], object]) -> Iterator[None]:
        process = process_id()
        if process in self._stop_consumer:
            raise RuntimeError("the worker is already running")

        self._stop_consumer[process] = stop
        if self._is_stopped:
            consumer.stop()

        try:
            with reset_in_children(remove_event_loop_handlers):
                yield
        finally:
            del self._stop_consumer[process]
            self._is_stopped = False

        if consumer.failure:
            raise consumer.failure

    def _is_duplicated(self, message: Delivery) -> bool:
        return self._duplicates > 0 and random.random() < self._duplicates and not message.lease_lost

    def _settle_mistake(self, mistake: TypeError) -> Settlement:
        if mistake.__cause__ is not None:
            raise mistake
        return self._stop_and_release(mistake)

    def _stop_and_release(self, mistake: Exception) -> Settlement:
        self._stop(mistake)
        return RELEASE

    def _settlement_of(self, message: Delivery, error: BaseException) -> Settlement:
        if message.lease_lost:
            return RELEASE
        if is_outage(error):
            log.error("%s/%s: cannot use the database, and will keep trying: %s", message.topic, message.group, error)
            return RELEASE
        if isinstance(error, SetupError):
            return self._stop_and_release(error)

        if isinstance(error, Postpone) and error.pause_task:
            error = TypeError("only a task can use pause_task; in a handler, call `client.pause` with a `duration`")
        if isinstance(error, Postpone):
            return Settlement("postpone", delay_ms=milliseconds("delay", error.delay))
        if isinstance(error, Reject):
            return Settlement("dead", _reason(error))
        if isinstance(error, Retry):
            # A delay of 0 would select the group's backoff.
            return Settlement("nack", _reason(error), max(milliseconds("delay", error.delay), 1))
        if not isinstance(error, Exception | asyncio.CancelledError):
            self._stop(error)
        location = (message.topic, message.partition, message.sequence, message.attempt)
        log.error("the handler failed for %s %d:%d, attempt %d", *location, exc_info=error)
        return Settlement("nack", f"{type(error).__name__}: {_reason(error)}".removesuffix(": "))


class Worker(_BaseWorker[Client, object]):
    """Runs a function on threads. A thread cannot be interrupted, so a long handler should call `check_lease`."""

    def run(self, *, until_empty: bool = False) -> None:
        """Handles messages until `stop`, or on the main thread until SIGINT or SIGTERM. It outlasts outages.

        Args:
            until_empty: Also stop once the group has no unsettled message, not even a delayed one.

        Raises:
            RefusedError: The broker is unreachable at the start, or it rejects the credentials or a name.
        """
        ready: queue.SimpleQueue[Lease | None] = queue.SimpleQueue()
        runtime = Threads(self._client)
        consumer = Consumer(runtime, self._options, ready.put)
        with self._running(consumer, consumer.stop), stop_on_signals(self.stop):
            try:
                context = copy_context() if self._options.concurrency == 1 else empty_context()
                for _ in range(self._options.concurrency):
                    self._start_thread(consumer, ready, context)
                # This thread takes no lock meanwhile, so a signal handler can call `stop`.
                runtime.spawn(consumer.run(until_empty=until_empty)).join()
            finally:
                consumer.stop()
                for _ in range(self._options.concurrency):
                    ready.put(None)

    def _check_types(self) -> None:
        if not isinstance(self._client, Client) or inspect.iscoroutinefunction(self._handler):
            raise TypeError("Worker needs a Client and a plain function; for asyncio, use AsyncWorker")

    def _start_thread(self, consumer: Consumer, ready: queue.SimpleQueue[Lease | None], context: Context) -> None:
        # A handler that ignores the end of the grace period must not keep the process alive.
        threading.Thread(target=self._work, args=(consumer, ready, context), name="mortarmq", daemon=True).start()

    def _work(self, consumer: Consumer, ready: queue.SimpleQueue[Lease | None], context: Context) -> None:
        replace = functools.partial(self._start_thread, consumer, ready, context)
        while lease := ready.get():
            if not consumer.leases.start(lease, time.monotonic()):
                continue

            lease.replace = replace
            settlement = copy_for_job(context).run(self._handle, consumer, lease)
            if not consumer.leases.finish(lease, settlement):
                return

    def _handle(self, consumer: Consumer, lease: Lease) -> Settlement:
        handled.set(message := lease.message)
        try:
            if tracing := self._client._tracing:
                with tracing._process(message, self._client._nodes.current):
                    return self._process(consumer, lease)
            return self._process(consumer, lease)
        except BaseException as error:
            if is_outage(error):
                time.sleep(OUTAGE_PAUSE)
            return self._settlement_of(message, error)

    def _process(self, consumer: Consumer, lease: Lease) -> Settlement:
        message = lease.message
        with HandlerCall(lease):
            result = self._handler(message)
        if result is not None and inspect.isawaitable(result):
            return self._stop_and_release(TypeError(f"the handler returned {result!r} instead of doing its work"))
        if mistake := find_mistake(result):
            return self._settle_mistake(mistake)

        if self._is_duplicated(message):
            with HandlerCall(lease):
                result = self._handler(message)

        return complete(consumer.commit(lease, result)) if isinstance(result, Publish) else ACK


class AsyncWorker(_BaseWorker[AsyncClient, Awaitable[object]]):
    """Runs a coroutine function, in one task per message. The task is canceled by a lost lease or a timeout."""

    async def run(self, *, until_empty: bool = False) -> None:
        """As `Worker.run`, but without signal handlers. Canceling it has the effect of `stop`."""
        ready: deque[Lease] = deque()
        tasks: dict[Lease, asyncio.Task[None]] = {}
        loop, context = asyncio.get_running_loop(), copy_context()

        def enqueue(lease: Lease) -> None:
            ready.append(lease)
            if len(ready) == 1:
                runtime.call_soon(start_tasks)

        def start_tasks() -> None:
            while ready and len(tasks) - consumer.leases.abandoned < self._options.concurrency:
                if consumer.leases.start(lease := ready.popleft(), time.monotonic()):
                    # An eager task factory would run the handler here, and through it this function.
                    tasks[lease] = asyncio.Task(work(lease), loop=loop, context=copy_for_job(context))

        async def work(lease: Lease) -> None:
            # A task that is canceled before its first step never gets here, so only now may it be canceled.
            lease.cancel = functools.partial(runtime.call_soon, tasks[lease].cancel)
            lease.replace = replace
            lease.holds_loop = functools.partial(is_current, tasks[lease])
            runtime.record_progress()
            consumer.leases.finish(lease, RELEASE if lease.message.lease_lost else await self._handle(consumer, lease))

            runtime.record_progress()
            del tasks[lease]
            start_tasks()

        runtime = Tasks(self._client)
        replace = functools.partial(runtime.call_soon, start_tasks)
        consumer = Consumer(runtime, self._options, enqueue)
        with closing(runtime), self._running(consumer, functools.partial(runtime.call_soon, consumer.stop)):
            try:
                await consumer.run(until_empty=until_empty)
            finally:
                for task in tasks.values():
                    task.cancel()
                await asyncio.sleep(0)

    def _check_types(self) -> None:
        if not isinstance(self._client, AsyncClient):
            raise TypeError("AsyncWorker needs an AsyncClient; for a Client, use Worker")

    async def _handle(self, consumer: Consumer, lease: Lease) -> Settlement:
        handled.set(message := lease.message)
        try:
            if tracing := self._client._tracing:
                with tracing._process(message, self._client._nodes.current):
                    return await self._process(consumer, lease)
            return await self._process(consumer, lease)
        except BaseException as error:
            if is_outage(error):
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(OUTAGE_PAUSE)
            return self._settlement_of(message, error)

    async def _process(self, consumer: Consumer, lease: Lease) -> Settlement:
        message = lease.message
        with HandlerCall(lease):
            pending = self._handler(message)
            if not inspect.isawaitable(pending):
                self._stop(TypeError("AsyncWorker needs an `async def` handler; for a plain function, use Worker"))
                return RELEASE
            result = await pending

        if mistake := find_mistake(result):
            return self._settle_mistake(mistake)

        if self._is_duplicated(message):
            with HandlerCall(lease):
                result = await self._handler(message)

        return await consumer.commit(lease, result) if isinstance(result, Publish) else ACK


def _reason(error: BaseException) -> str:
    try:
        text = str(error)
    except Exception:
        text = "(the exception cannot be printed)"
    return text[:_REASON_MAX].encode(errors="replace")[:_REASON_MAX].decode(errors="ignore")
