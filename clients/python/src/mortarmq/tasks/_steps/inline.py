"""The steps of a task that is called directly. Its children run at once, it never sleeps, and it needs no broker."""

import asyncio
import itertools
import weakref
from collections.abc import Callable, Coroutine, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from ..._durations import Duration
from ...errors import Reject
from .. import _waiting
from .._failure import summarize
from .._registry import Registry
from .._runner.execution import current_execution
from ..job import Job, JobFailedError, ResultUnavailableError
from .base import Payload, Steps
from .outcomes import failure, result_of
from .saved import Values

if TYPE_CHECKING:
    from ..task import Enqueuer

T = TypeVar("T")

direct_call: ContextVar["InlineSteps | None"] = ContextVar("mortarmq_direct_call", default=None)
_numbers = itertools.count(1)


class InlineSteps(Steps):
    """Surrounds the call, as a context manager."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        super().__init__(Values())
        self.caller = current_execution.get()
        """The job that makes the call. Other jobs inherit this context if the function runs `drain`."""
        self._loop = loop

    def __enter__(self) -> "InlineSteps":
        self._outer = direct_call.get()
        direct_call.set(self)
        return self

    def __exit__(self, *exception: object) -> None:
        direct_call.set(self._outer)

    def sleep(self, name: str, duration_ms: int) -> None:
        pass

    def start(self, name: str, task: "Enqueuer[..., Any]", payloads: Sequence[Payload]) -> list[Job[Any]]:
        return [self._run_child(task, payload) for payload in payloads]

    def wait(self, name: str, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        results: list[object] = []
        for job in jobs:
            try:
                results.append(job.result(None if timeout_ms is None else timeout_ms / 1000))
            except (TimeoutError, JobFailedError, ResultUnavailableError) as error:
                results.append(error)
        return results

    def _run_child(self, task: "Enqueuer[..., Any]", payload: Payload) -> Job[Any]:
        child, job_id = task._definition, f"inline-{next(_numbers)}"
        arguments = child.codec.decode_arguments(payload)
        child.check_direct_call((), arguments)

        cause = None
        try:
            result = call_directly(child.function, (), arguments, is_async=child.is_async)
            value = child.codec.encode_result(self._await(result) if child.is_async else result)
            outcome = {"value": value, "topic": child.name}
        except Exception as error:
            cause = error
            outcome = failure(
                child.name, "dead", "rejected" if isinstance(error, Reject) else "nacked", summarize(error)
            )
        return _InlineJob(job_id, task._registry, result_of(outcome, job_id, task._registry), cause)

    def _await(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._loop and not is_on_event_loop():
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()
        return self._threads.submit(asyncio.run, coroutine).result()


class _InlineJob(Job[Any]):
    """A child that has already ended. Only its result can be read."""

    def __init__(self, job_id: str, registry: Registry, outcome: object, cause: Exception | None) -> None:
        super().__init__(job_id, registry)
        self._outcome = outcome
        self._cause = cause

    def _result(self, timeout: Duration | None) -> _waiting.Steps[Any]:
        yield from ()
        if isinstance(self._outcome, JobFailedError):
            raise self._outcome from self._cause
        return self._outcome


def call_directly(function: Callable[..., Any], args: Sequence[object], kwargs: Payload, *, is_async: bool) -> Any:
    """Gives the call steps of its own, even inside a job."""
    if not is_async:
        with InlineSteps() as steps:
            try:
                return function(*args, **kwargs)
            finally:
                steps.finish()

    coroutine = function(*args, **kwargs)

    async def call() -> object:
        with InlineSteps(asyncio.get_running_loop()) as steps:
            try:
                return await coroutine
            finally:
                await steps.afinish()

    call.__qualname__ = getattr(function, "__qualname__", call.__qualname__)
    outer = call()
    # If the call is canceled before its start, the inner coroutine must not warn that it was never awaited.
    weakref.finalize(outer, coroutine.close)
    return outer


def is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
