"""One call of `Job.result`. It is a generator, so that the blocking and the asyncio form share it."""

import asyncio
import concurrent.futures
import math
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any, cast

from .. import views
from .._dispatcher.logs import identify
from ..client import Client
from ..errors import UnavailableError, UnreachableError
from ..message import log
from ._results import Query, results_of
from ._runner.execution import current_execution

type Steps[T] = Generator[tuple[Future[Any], float], None, T]
"""Yields a future and a timeout, and continues when either has ended."""

_SLOT_KEPT = 0.05
"""A job keeps its slot for this much of a wait. Otherwise reading a finished result would put it behind a new job."""
_READ_TIMEOUT_MIN = 1.0
_WARN_AFTER = 5.0
_OUTSIDE_JOB_WARNING = (
    "a thread without the context of a job waits for a result, so its job keeps its slot, which that result may need; "
    "start the thread's function with `contextvars.copy_context().run`"
)
_warned_tasks: dict[str, object] = {}


class _UnreachableTimeoutError(UnreachableError, TimeoutError):
    """The timeout has ended in an outage. A caller may handle it as either."""


class UnavailableTimeoutError(UnavailableError, TimeoutError):
    """The timeout has ended while the broker could not serve the job."""


class Wait:
    """Inside a job, `for_end` may give up the job's slot, so `reclaim_slot` must follow."""

    warns_outside_jobs = False
    """Is set in a process that runs only jobs, until it has warned."""

    def __init__(self, client: Client) -> None:
        self._results = results_of(client)
        self._timeout = client._nodes.timeout
        execution = current_execution.get()
        self._execution = execution if execution and execution.is_running() else None
        self._has_given_up_slot = False
        if self._execution:
            # A job that must stop is about to get an exception, which must not hit the lanes' shared state.
            self._execution.message.check_lease()

    def for_end(self, job_id: str, timeout: float) -> Steps[views.Job]:
        """Returns the job, or the one that runs in its place, when it has ended or after `timeout` seconds."""
        if timeout:
            with self._results.query(job_id, waits=True) as query:
                yield from self._without_slot(query, timeout)
            if query.future.done():
                return _outcome(query)

        # Even a timeout of 0 gives a node its usual time to respond.
        with self._results.query(job_id, waits=False) as query:
            yield from self._until_done(query.future, max(self._timeout / 3 - timeout, _READ_TIMEOUT_MIN))
        if query.future.done() and not query.outage:
            return _outcome(query)

        problem = query.outage.args[0] if query.outage else "the broker has not responded"
        kind = UnavailableTimeoutError if isinstance(query.outage, UnavailableError) else _UnreachableTimeoutError
        raise kind(f"the state of the job {job_id} is unknown: {problem}") from query.outage

    def give_up_slot(self) -> None:
        if self._execution:
            self._has_given_up_slot = True
            self._execution.begin_wait()

    def reclaim_slot(self) -> Steps[None]:
        if self._execution and self._has_given_up_slot and (slot := self._execution.request_slot()):
            try:
                yield from self._until_done(slot, math.inf)
            finally:
                self._execution.end_wait()

    def _without_slot(self, query: Query, timeout: float) -> Steps[None]:
        deadline = time.monotonic() + timeout
        if self._execution and not self._has_given_up_slot:
            yield from self._until_done(query.future, min(timeout, _SLOT_KEPT))
            if query.future.done():
                return
            self.give_up_slot()
            _suggest_step_wait(identify(self._execution.fields)[0])
        elif not self._execution and Wait.warns_outside_jobs and timeout > _WARN_AFTER:
            yield from self._until_done(query.future, _WARN_AFTER)
            if not query.future.done() and Wait.warns_outside_jobs:
                Wait.warns_outside_jobs = False
                log.warning(_OUTSIDE_JOB_WARNING)
        yield from self._until_done(query.future, deadline - time.monotonic())

    def _until_done(self, future: Future[Any], timeout: float) -> Steps[None]:
        """Raises `LeaseLostError` if the job that waits must stop."""
        deadline = time.monotonic() + timeout
        with self._execution.awaiting(future) if self._execution else nullcontext():
            # The timers of an event loop can be early.
            while not future.done() and (left := deadline - time.monotonic()) > 0:
                yield future, left
        if self._execution and future.cancelled():
            self._execution.message.check_lease()


def on_thread[T](function: Callable[[], T]) -> Steps[T]:
    thread = ThreadPoolExecutor(1, "mortarmq")
    future = thread.submit(function)
    thread.shutdown(wait=False)
    while not future.done():
        yield future, math.inf
    return future.result()


def run[T](steps: Steps[T]) -> T:
    try:
        future, timeout = next(steps)
        while True:
            try:
                with suppress(TimeoutError, concurrent.futures.CancelledError):
                    future.exception(min(timeout, threading.TIMEOUT_MAX))
            except BaseException as error:
                future, timeout = steps.throw(error)
            else:
                future, timeout = next(steps)
    except StopIteration as end:
        return cast(T, end.value)


async def run_async[T](steps: Steps[T]) -> T:
    try:
        future, timeout = next(steps)
        while True:
            try:
                await _wait_async(future, timeout)
            except asyncio.CancelledError as error:
                future, timeout = steps.throw(error)
            else:
                future, timeout = next(steps)
    except StopIteration as end:
        return cast(T, end.value)


async def _wait_async(future: Future[Any], timeout: float) -> None:
    loop = asyncio.get_running_loop()
    woken = loop.create_future()

    def wake() -> None:
        if not woken.done():
            woken.set_result(None)

    def wake_from_thread(_: object) -> None:
        # The loop may have closed.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(wake)

    future.add_done_callback(wake_from_thread)
    timer = loop.call_later(timeout, wake) if timeout < math.inf else None
    try:
        await woken
    finally:
        if timer:
            timer.cancel()


def _suggest_step_wait(task: str) -> None:
    """Warns once for each task, even if its jobs call this at the same time."""
    if _warned_tasks.setdefault(task, token := object()) is token:
        log.warning("%s: a job waits in `result`, which holds its lease and its memory; use `step.wait`", task)


def _outcome(query: Query) -> views.Job:
    outcome = query.future.result()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
