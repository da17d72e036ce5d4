"""Runs one attempt of a job, and decides how it is settled."""

import asyncio
import functools
import inspect
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context, ContextVar

from .._consumer.handler import OUTAGE_PAUSE, HandlerCall, InheritedPoolError, find_mistake, is_outage
from .._consumer.leases import ACK, RELEASE, Lease, Settlement
from .._consumer.runtime import Heartbeat, Threads, is_current
from .._durations import milliseconds
from .._retry import encode_json
from ..errors import Postpone, Reject, Retry
from ..message import Delivery, Publish, handled, log
from ._consumer import TaskConsumer
from ._failure import describe, summarize

_RESULT_BYTES_MAX = 4096
"""The broker's limit. It would refuse a whole batch of acks for one larger result."""
_LOOP_STOP_TIMEOUT = 1.0

logged_error: ContextVar[BaseException | None] = ContextVar("mortarmq_logged_error", default=None)
"""The error of this attempt, if a framework has already logged its traceback."""


def current_job() -> Delivery:
    """The running job, with its `id` and `attempt`. `lease_lost` and `check_lease()` say whether it must stop.

    In a task that was called directly, this is a stand-in: a first attempt whose `id` is `None`.
    """
    message = handled.get()
    return message if isinstance(message, Delivery) else Delivery(b"{}")


def run_blocking(consumer: TaskConsumer, lease: Lease) -> Settlement:
    """Runs a blocking function on this thread. The caller supplies a context of its own."""
    handled.set(lease.message)
    try:
        with _span(consumer, lease):
            with HandlerCall(lease):
                result = consumer.task.function(**_arguments(consumer, lease))
            if isinstance(result, Publish):
                return Threads.run(consumer.commit(lease, result))
            return _success(consumer, lease, result)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        if is_outage(error):
            time.sleep(OUTAGE_PAUSE)
        return _failure(consumer, lease.message, error)


class EventLoop:
    """Runs all `async` functions of a worker, on a thread of its own."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._loop = asyncio.new_event_loop()
        self.heartbeat = Heartbeat(self._loop)
        self._closed = asyncio.Event()
        self._jobs: set[asyncio.Task[None]] = set()
        self._thread = threading.Thread(target=self._run, name="mortarmq", daemon=True)
        self._thread.start()

    def start(self, consumer: TaskConsumer, lease: Lease, on_skipped: Callable[[], None]) -> None:
        """Runs and finishes the job, or calls `on_skipped` if its lease has ended. Any thread may call it."""
        self._call_soon(self._create_task, consumer, lease, on_skipped)

    def close(self) -> None:
        """Cancels what still runs, but does not wait for a function that blocks the loop."""
        self._call_soon(self._closed.set)
        self._thread.join(_LOOP_STOP_TIMEOUT)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._closed.wait())

    def _call_soon(self, callback: Callable[..., object], *arguments: object) -> None:
        # The loop may have just closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _create_task(self, consumer: TaskConsumer, lease: Lease, on_skipped: Callable[[], None]) -> None:
        job = asyncio.Task(self._work(consumer, lease, on_skipped), loop=self._loop, context=self._context.copy())
        self._jobs.add(job)
        job.add_done_callback(self._jobs.remove)

    async def _work(self, consumer: TaskConsumer, lease: Lease, on_skipped: Callable[[], None]) -> None:
        job = asyncio.current_task()
        assert job is not None
        lease.cancel = functools.partial(self._call_soon, job.cancel)
        lease.holds_loop = functools.partial(is_current, job)
        self.heartbeat.record_progress()

        if consumer.leases.start(lease, time.monotonic()):
            consumer.finish(lease, await _run_async(consumer, lease))
            self.heartbeat.record_progress()
        else:
            on_skipped()


async def _run_async(consumer: TaskConsumer, lease: Lease) -> Settlement:
    handled.set(lease.message)
    try:
        with _span(consumer, lease):
            with HandlerCall(lease):
                result = await consumer.task.function(**_arguments(consumer, lease))
            if isinstance(result, Publish):
                return await asyncio.to_thread(lambda: Threads.run(consumer.commit(lease, result)))
            return _success(consumer, lease, result)
    except BaseException as error:
        if is_outage(error):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(OUTAGE_PAUSE)
        return _failure(consumer, lease.message, error)


def _span(consumer: TaskConsumer, lease: Lease) -> AbstractContextManager[None]:
    tracing = consumer.client._tracing
    return tracing._process(lease.message, consumer.client._nodes.current) if tracing else nullcontext()


def _arguments(consumer: TaskConsumer, lease: Lease) -> dict[str, object]:
    return consumer.task.codec.decode_arguments(lease.message.json())


def _success(consumer: TaskConsumer, lease: Lease, result: object) -> Settlement:
    """The function has done its work, so a result that cannot be stored must not make it run again."""
    if mistake := find_mistake(result):
        if inspect.iscoroutine(result):
            result.close()
        raise mistake

    try:
        value = consumer.task.codec.encode_result(result)
        if value is not None and (size := len(encode_json(value).encode())) > _RESULT_BYTES_MAX:
            raise ValueError(f"the result has {size} bytes of JSON, and the limit is {_RESULT_BYTES_MAX}")
    except Exception as error:
        problem = summarize(error)
        log.error("%s: the job %s has run, but has no result: %s", consumer.task.name, lease.message.id, problem)
        return Settlement("ack", problem)

    lease.result = value
    return ACK


def _failure(consumer: TaskConsumer, message: Delivery, error: BaseException) -> Settlement:
    if message.lease_lost:
        return RELEASE
    if is_outage(error):
        log.warning("%s: cannot use the database, and will keep trying: %s", message.topic, error)
        return RELEASE
    if isinstance(error, InheritedPoolError):
        consumer.stop(error)
        return RELEASE
    if isinstance(error, Postpone):
        return Settlement("postpone", delay_ms=milliseconds("delay", error.delay))

    # The first frame is that of this module.
    error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next
    job = (message.topic, message.id, message.attempt)
    if isinstance(error, Reject):
        log.warning("%s: the job %s was rejected in attempt %d: %s", *job, summarize(error))
        return Settlement("dead", describe(error))
    if isinstance(error, Retry):
        log.warning("%s: the job %s failed in attempt %d: %s", *job, summarize(error))
        # A delay of 0 would select the group's backoff.
        return Settlement("nack", describe(error), max(milliseconds("delay", error.delay), 1))

    if logged_error.get() is error:
        log.error("%s: the job %s failed in attempt %d: %s", *job, summarize(error))
    else:
        log.error("%s: the job %s failed in attempt %d", *job, exc_info=error)
    return Settlement("nack", describe(error))
