"""Runs the routine of one attempt, and turns whatever it does into a settlement."""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import cast

from ..._dispatcher.protocol import ACK, RELEASE, STOPPED, VALUE_BYTES_MAX, Action, Settlement
from ..._durations import milliseconds
from ..._handlers.checks import OUTAGE_PAUSE, SetupError, is_outage
from ..._retry import encode_json
from ...client import Client
from ...errors import HandlerTimeoutError, Postpone, Reject, Retry
from ...message import Publish, handled
from .._failure import describe, name_of_type, summarize
from .._storage import STORE_REMEDY, Blobs, StoreError
from .commit import Committer
from .execution import Execution, Suspension, current_execution
from .step_requests import use_store

_COMMITTERS_MAX = 32
_THREAD_CHECK_INTERVAL = 0.02


class Outcomes:
    """`run` and `run_async` need a context of their own. They raise nothing that a job raises.

    An attempt that fails or is stopped has its settlement only when its programs have ended.
    """

    def __init__(self, client: Client, closed: threading.Event, fail: Callable[[BaseException], None]) -> None:
        self.stops_at_failure = False
        """Whether the exception of a failed attempt stops the worker."""
        self._fail = fail
        self._committer = Committer(client, closed)
        # The jobs may fill the event loop's own executor.
        self._commit_threads = ThreadPoolExecutor(_COMMITTERS_MAX, "mortarmq")

    def run(self, execution: Execution, *, is_callers_thread: bool = False) -> Settlement:
        """On the thread that has called `drain`, a `KeyboardInterrupt` is probably the user's, and stops the worker."""
        try:
            _enter(execution)
            try:
                execution.check_result(result := execution.call())
            finally:
                if execution.steps:
                    _report_return(execution)
                    _close_steps(execution)
            if execution.output_error:
                raise execution.output_error
            self._report_rejection(execution)
            settlement = (
                self._commit(execution, result) if _needs_writes(execution, result) else _end(execution, result)
            )
        except BaseException as error:
            if is_callers_thread and isinstance(error, KeyboardInterrupt):
                self._fail(error)
                return RELEASE
            settlement = self._failure(execution, error)
        else:
            return settlement

        execution.programs.end()
        if settlement is RELEASE:
            execution.report_return()
            time.sleep(OUTAGE_PAUSE)
        return settlement

    async def run_async(self, execution: Execution) -> Settlement:
        try:
            _enter(execution)
            try:
                execution.check_result(result := await execution.call_async())
            finally:
                if execution.steps:
                    await self._on_thread(execution, _close_steps, execution)
            if execution.output_error:
                raise execution.output_error
            self._report_rejection(execution)
            if _needs_writes(execution, result):
                return await self._on_thread(execution, self._commit, execution, result)
            return _end(execution, result)
        except BaseException as error:
            settlement = self._failure(execution, error)

        # The code of a stopped job includes its calls on threads.
        while settlement is STOPPED and execution.thread_calls:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(_THREAD_CHECK_INTERVAL)

        if execution.programs.are_started:
            ending = self._commit_threads.submit(execution.programs.end)
            while not ending.done():
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(_THREAD_CHECK_INTERVAL)

        if settlement is RELEASE:
            execution.report_return()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(OUTAGE_PAUSE)
        return settlement

    async def _on_thread[T](self, execution: Execution, function: Callable[..., T], *arguments: object) -> T:
        """An outage can occupy all threads, and the wait for one must not count toward the job's timeout."""
        _report_return(execution)
        return await asyncio.wrap_future(self._commit_threads.submit(copy_context().run, function, *arguments))

    def _commit(self, execution: Execution, result: object) -> Settlement:
        context = execution.function_context or copy_context()
        if isinstance(result, Publish):
            return context.run(self._committer.publish, execution, result)

        try:
            ack = _ack(execution, result)
            settlement = context.run(self._committer.follow_up, execution, ack) if execution.follow_ups.task else ack
        except StoreError:
            # The outage has outlasted the worker.
            return RELEASE
        return ack._replace(action="committed") if settlement.action == "committed" else settlement

    def _failure(self, execution: Execution, error: BaseException) -> Settlement:
        error = _refusal_of_pause(execution, error) or error
        settlement = self._settlement_of(execution, error)
        self._stop_if_asked(execution, error)
        return settlement

    def _report_rejection(self, execution: Execution) -> None:
        if (error := execution.rejection) is not None:
            _drop_own_frames(error)
            execution.log.death(summarize(error), error)
            self._stop_if_asked(execution, error)

    def _stop_if_asked(self, execution: Execution, error: BaseException) -> None:
        if self.stops_at_failure and (failure := _failure_to_raise(execution, error)) is not None:
            # A worker that stops must not take the attempt for one that is still running.
            execution.report_return()
            self._fail(failure)

    def _settlement_of(self, execution: Execution, error: BaseException) -> Settlement:
        """Returns `RELEASE` if the job is not at fault."""
        if execution.was_stopped:
            return STOPPED

        # Reading an exception can run its own code, and so can fail in any way.
        try:
            # Only a step of a middleware raises it this far.
            if isinstance(error, Suspension):
                return error.settlement()
            if is_outage(error):
                execution.log.error("cannot use the database, and will keep trying: %s", error)
                return RELEASE
            if isinstance(error, SetupError):
                self._fail(error)
                return RELEASE
            return _postpone(error) if isinstance(error, Postpone) else _charge(execution, error)
        except BaseException:
            nack = Settlement("nack", _reason(execution, error, summarize))
            with suppress(BaseException):
                execution.log_failure(nack, summarize(error))
            return nack


def _enter(execution: Execution) -> None:
    handled.set(execution.message)
    current_execution.set(execution)


def _needs_writes(execution: Execution, result: object) -> bool:
    """A suspension discards the follow-ups, because the code that has added them runs again."""
    may_be_stored = result is not None and execution.host.storage.store is not None
    has_output = execution.follow_ups.task is not None or isinstance(result, Publish)
    return (may_be_stored or has_output) and not execution.suspension


def _report_return(execution: Execution) -> None:
    # A stopped job may still have a call on a thread, which the dispatcher must be able to end.
    if not execution.was_stopped:
        execution.report_return()


def _close_steps(execution: Execution) -> None:
    # They refer to the execution, and so would keep the job's memory until a garbage collection.
    steps, execution.steps = execution.steps, None
    assert steps is not None
    steps.close()


def _end(execution: Execution, result: object) -> Settlement:
    return execution.suspension.settlement() if execution.suspension else _ack(execution, result)


def _ack(execution: Execution, result: object) -> Settlement:
    """The function has done its work, so a result that cannot be stored must not make it run again."""
    storage = execution.host.storage
    blobs: Blobs = {}
    try:
        if (value := execution.routine.encode_result(result)) is None:
            return ACK
        text = encode_json(storage.pack(value, execution.message.key, blobs))
        if (size := len(text.encode())) > VALUE_BYTES_MAX:
            raise ValueError(f"the result has {size} bytes of JSON, and the limit is {VALUE_BYTES_MAX}; {STORE_REMEDY}")
    except Exception as error:
        execution.log.error("has run, but has no result: %s", summarize(error))
        return Settlement("ack", _reason(execution, error, summarize))

    if blobs:
        execution.report_return()
        use_store(execution, lambda: storage.put(blobs), outlasts_function=True)
    return Settlement("ack", result=text)


def _refusal_of_pause(execution: Execution, error: BaseException) -> TypeError | None:
    """Replaces a `pause_key` that would hold no customer's jobs. The broker would merely postpone the job."""
    # `isinstance` could run code of the exception.
    if not issubclass(type(error), Postpone) or not cast(Postpone, error).pause_key:
        return None

    task = execution.routine.info
    if task.is_on_dead:
        problem = "an on_dead handler cannot use pause_key"
    elif task.is_unique:
        problem = "a unique or debounced task cannot use pause_key, because its key names one job"
    elif not task.is_fair:
        problem = "a task with fair=False cannot use pause_key"
    elif not execution.message.key:
        problem = "pause_key needs a job with a key, as from `options(key=...)`"
    else:
        return None

    refusal = TypeError(f"{problem}; use pause_task, or postpone only this job")
    refusal.__cause__ = error
    return refusal


def _postpone(postponement: Postpone) -> Settlement:
    if (delay_ms := milliseconds("delay", postponement.delay)) == 0:
        return Settlement("postpone", delay_ms=0)
    return Settlement(
        "postpone", delay_ms=delay_ms, pauses_task=postponement.pause_task, pauses_key=postponement.pause_key
    )


def _charge(execution: Execution, error: BaseException) -> Settlement:
    """Logs a failure that costs an attempt."""
    _drop_own_frames(error)
    # A delay of 0 would select the group's backoff.
    delay_ms = max(milliseconds("delay", error.delay), 1) if isinstance(error, Retry) else None
    action: Action = "dead" if isinstance(error, Reject) else "nack"
    settlement = Settlement(action, _reason(execution, error, describe), delay_ms)

    execution.log_failure(settlement, summarize(error), None if _is_requested_retry(execution, error) else error)
    return settlement


def _reason(execution: Execution, error: BaseException, text_of: Callable[[BaseException], str]) -> str:
    """For the broker. The text of an error can quote the values that the app keeps out of it."""
    return text_of(error) if execution.host.storage.inline_bytes else name_of_type(error)


def _failure_to_raise(execution: Execution, error: BaseException) -> BaseException | None:
    """Returns `None` if the attempt has not failed."""
    if not execution.was_stopped:
        return None if isinstance(error, Postpone | Suspension) or _is_requested_retry(execution, error) else error
    if isinstance(error, HandlerTimeoutError):
        return error

    if timeout := execution.message._exceeded_timeout:
        failure = HandlerTimeoutError(f"{execution.message.topic} exceeded its timeout of {timeout:g} s")
        failure.__cause__ = error
        return failure
    return None


def _is_requested_retry(execution: Execution, error: BaseException) -> bool:
    return isinstance(error, Retry) and not execution.fields.get("last_attempt")


def _drop_own_frames(error: BaseException) -> None:
    trace = error.__traceback__
    while trace and trace.tb_frame.f_globals.get("__package__") == __package__:
        trace = trace.tb_next
    # A frozen dataclass refuses an assignment to `__traceback__`.
    BaseException.with_traceback(error, trace)
