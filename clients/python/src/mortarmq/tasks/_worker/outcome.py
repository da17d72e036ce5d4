"""Runs the function of one attempt, and turns whatever it does into a settlement."""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar, copy_context

from ..._consumer import TRANSIENT
from ..._consumer.handler import OUTAGE_PAUSE, InheritedPoolError, find_mistake, is_outage
from ..._durations import milliseconds
from ..._operations import transaction
from ..._retry import encode_json
from ...client import Client
from ...errors import OutcomeUnknownError, Postpone, Reject, Retry, StaleLeaseError
from ...message import Delivery, Publish, encode_batch, handled, log
from .._definition import GROUP
from .._failure import describe, summarize
from .execution import Execution, current_execution
from .protocol import ACK, COMMITTED, RELEASE, STOPPED, Settlement

_RESULT_BYTES_MAX = 4096
"""The broker's limit."""
_COMMITTERS_MAX = 32
_THREAD_CHECK_INTERVAL = 0.02

logged_error: ContextVar[BaseException | None] = ContextVar("mortarmq_logged_error", default=None)
"""The error of this attempt, if a framework has already logged its traceback."""


class Outcomes:
    """`run` and `run_async` need a context of their own. They raise nothing that a job raises."""

    def __init__(self, client: Client, closed: threading.Event, fail: Callable[[BaseException], None]) -> None:
        self._client = client
        self._closed = closed
        self._fail = fail
        # The jobs may fill the event loop's own executor.
        self._committers = ThreadPoolExecutor(_COMMITTERS_MAX, "mortarmq")

    def run(self, execution: Execution, *, is_callers_thread: bool = False) -> Settlement:
        """On the thread that has called `drain`, a `KeyboardInterrupt` is probably the user's, and stops the worker."""
        try:
            with self._enter(execution):
                result = execution.call()
                execution.check_result()
                return self._commit(execution, result) if isinstance(result, Publish) else _success(execution, result)
        except BaseException as error:
            if is_callers_thread and isinstance(error, KeyboardInterrupt):
                self._fail(error)
                return RELEASE
            settlement = self._failure(execution, error)

        if settlement is RELEASE:
            execution.report_return()
            time.sleep(OUTAGE_PAUSE)
        return settlement

    async def run_async(self, execution: Execution) -> Settlement:
        try:
            with self._enter(execution):
                result = await execution.call_async()
                execution.check_result()
                if isinstance(result, Publish):
                    commit = self._committers.submit(copy_context().run, self._commit, execution, result)
                    return await asyncio.wrap_future(commit)
                return _success(execution, result)
        except BaseException as error:
            settlement = self._failure(execution, error)

        # The code of a stopped job includes its calls on threads.
        while settlement is STOPPED and execution.thread_calls:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(_THREAD_CHECK_INTERVAL)

        if settlement is RELEASE:
            execution.report_return()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(OUTAGE_PAUSE)
        return settlement

    def _enter(self, execution: Execution) -> AbstractContextManager[None]:
        handled.set(execution.message)
        current_execution.set(execution)
        tracing = self._client._tracing
        return tracing._process(execution.message, self._client._nodes.current) if tracing else nullcontext()

    def _commit(self, execution: Execution, output: Publish) -> Settlement:
        """Acks the job with its output, through any outage. Raises a refusal, unless the lease has ended."""
        if not (messages := encode_batch(output.messages)):
            return ACK

        job = execution.message
        request = transaction(job.topic, GROUP, [job.receipt_handle], output.topic, messages)
        request.is_abandoned = self._closed.is_set
        request.outlasts_proxy = True
        execution.report_return()

        may_be_committed = False
        while not self._closed.is_set():
            try:
                self._client._send(request)
                return COMMITTED
            except StaleLeaseError as error:
                if not error.acked:
                    log.warning("%s: the job %s lost its lease before its transaction", job.topic, job.id)
                    return RELEASE
                if error.committed is False or not may_be_committed:
                    log.warning("%s: dropped the output of the job %s, which was already acked", job.topic, job.id)
                return COMMITTED
            except TRANSIENT as error:
                may_be_committed |= isinstance(error, OutcomeUnknownError)
                log.warning("%s: cannot commit a transaction, and will keep trying: %s", job.topic, error.args[0])
                self._closed.wait(min(self._client._nodes.timeout / 20, 1))
        return RELEASE

    def _failure(self, execution: Execution, error: BaseException) -> Settlement:
        """Returns `RELEASE` if the job is not at fault."""
        if execution.was_stopped:
            return STOPPED

        job = execution.message
        # Reading an exception can run its own code, and so can fail in any way.
        try:
            if is_outage(error):
                log.warning("%s: cannot use the database, and will keep trying: %s", job.topic, error)
                return RELEASE
            if isinstance(error, InheritedPoolError):
                self._fail(error)
                return RELEASE
            return _settlement_of(job, error)
        except BaseException:
            summary = summarize(error)
            with suppress(BaseException):
                log.error("%s: the job %s failed in attempt %d: %s", job.topic, job.id, job.attempt, summary)
            return Settlement("nack", summary)


def _success(execution: Execution, result: object) -> Settlement:
    """The function has done its work, so a result that cannot be stored must not make it run again."""
    if mistake := find_mistake(result):
        if inspect.iscoroutine(result):
            result.close()
        raise mistake

    try:
        if (value := execution.task.codec.encode_result(result)) is None:
            return ACK
        text = encode_json(value)
        if (size := len(text.encode())) > _RESULT_BYTES_MAX:
            raise ValueError(f"the result has {size} bytes of JSON, and the limit is {_RESULT_BYTES_MAX}")
    except Exception as error:
        problem = summarize(error)
        log.error("%s: the job %s has run, but has no result: %s", execution.task.name, execution.message.id, problem)
        return Settlement("ack", problem)
    return Settlement("ack", result=text)


def _settlement_of(message: Delivery, error: BaseException) -> Settlement:
    if isinstance(error, Postpone):
        return Settlement("postpone", delay_ms=milliseconds("delay", error.delay))

    _drop_own_frames(error)
    job = (message.topic, message.id, message.attempt)
    if isinstance(error, Reject):
        log.warning("%s: the job %s was rejected in attempt %d: %s", *job, summarize(error))
        return Settlement("dead", describe(error))
    if isinstance(error, Retry):
        log.warning("%s: the job %s failed in attempt %d: %s", *job, summarize(error))
        # A delay of 0 would select the group's backoff.
        return Settlement("nack", describe(error), max(milliseconds("delay", error.delay), 1))

    description = describe(error)
    if logged_error.get() is error:
        log.error("%s: the job %s failed in attempt %d: %s", *job, summarize(error))
    else:
        log.error("%s: the job %s failed in attempt %d", *job, exc_info=(type(error), error, error.__traceback__))
    return Settlement("nack", description)


def _drop_own_frames(error: BaseException) -> None:
    trace = error.__traceback__
    while trace and trace.tb_frame.f_globals.get("__package__") == __package__:
        trace = trace.tb_next
    # A frozen dataclass refuses an assignment to `__traceback__`.
    BaseException.with_traceback(error, trace)
