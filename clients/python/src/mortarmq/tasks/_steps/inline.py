"""The steps of a task that is called directly. Its children run at once, it never sleeps, and it needs no broker."""

import asyncio
import itertools
import weakref
from collections.abc import Coroutine, Mapping, Sequence
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any

from ...errors import Reject
from .. import _waiting
from .._definition import Definition
from .._failure import summarize
from .._registry import Registry
from .._runner.execution import current_execution, inline_tags
from ..job import Job, JobFailedError, ResultUnavailableError
from .base import Payload, Steps, signal_timeout, used_signal
from .branches import current_branch, own_branch
from .emit import OwnCall
from .lineage import child_tags
from .open_step import Ending, OpenStep, Round
from .outcomes import failure, result_of
from .saved import Values
from .stored import StoredValues
from .transactions import Watch

if TYPE_CHECKING:
    from ..task import Enqueuer


direct_call: ContextVar[InlineSteps | None] = ContextVar("mortarmq_direct_call", default=None)
supplied_signals: ContextVar[Mapping[str, object]] = ContextVar("mortarmq_supplied_signals", default=frozendict())
"""The JSON values from `mortarmq.testing.signals`."""
_numbers = itertools.count(1)


class InlineSteps(Steps):
    """Surrounds the call, as a context manager."""

    def __init__(self, task: Definition, loop: asyncio.AbstractEventLoop | None = None) -> None:
        super().__init__(Values(StoredValues(task.storage)), [task.function])
        self.caller = current_execution.get()
        """The job that makes the call. Other jobs inherit this context if the function runs `drain`."""
        self._loop = loop
        self._sleeps: set[OpenStep] = set()
        self._signal_users: dict[str, Round | None] = {}
        """The round in which each signal was last used."""

    def __enter__(self) -> InlineSteps:
        self._outer = (direct_call.get(), own_branch.get())
        direct_call.set(self)
        own_branch.set(current_branch())
        self._watch = Watch(is_attempt=True, is_direct=True).__enter__()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._watch.__exit__()
        direct_call.set(self._outer[0])
        own_branch.set(self._outer[1])
        if error is None or isinstance(error, Exception):
            self.conclude(error)

    async def sleep(self, step: OpenStep, until_ms: int) -> None:
        """Loses a race against any other step, as most sleeps would."""
        self.order.stop_replaying(step)
        if not step.is_own:
            await step.let_others_begin()
            self._sleeps.add(step)
            while not self._sleeps.issuperset(self.open.copy()):
                await step.doze()
            await step.let_others_act()

    def start(
        self, name: str, task: Enqueuer[..., Any], payloads: Sequence[Payload], digest: str | None
    ) -> list[Job[Any]]:
        with inline_tags.set(child_tags(inline_tags.get(), task)):
            return [self._run_child(task, payload) for payload in payloads]

    async def wait(self, step: OpenStep, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        self.order.stop_replaying(step)
        results: list[object] = []
        for job in jobs:
            try:
                results.append(await step.offload(job.result, None if timeout_ms is None else timeout_ms / 1000))
            except (TimeoutError, JobFailedError, ResultUnavailableError) as error:
                results.append(error)
        return results

    async def wait_for_signal(self, step: OpenStep, signal: str, timeout_ms: int | None) -> Ending:
        if signal not in supplied_signals.get():
            await self.sleep(step, 0)
            if timeout_ms is not None:
                return Ending(error=signal_timeout(signal))
            remedy = f"call the task inside `with mortarmq.testing.signals({{{signal!r}: value}}):`"
            raise RuntimeError(f"a direct call would wait for the signal {signal!r} for ever; {remedy}")

        self.order.stop_replaying(step)
        if (user := self._signal_users.get(signal)) and user.is_over:
            raise used_signal(step, signal)
        self._signal_users[signal] = step.round
        return Ending(supplied_signals.get()[signal])

    def _run_child(self, task: Enqueuer[..., Any], payload: Payload) -> Job[Any]:
        child, job_id = task._definition, f"inline-{next(_numbers)}"
        arguments = child.codec.decode_arguments(payload)
        child.check_direct_call((), arguments)

        cause = None
        try:
            result = call_directly(child, (), arguments)
            value = child.codec.encode_result(self._await(result) if child.is_async else result)
            outcome = {"value": value, "topic": child.name}
        except Exception as error:
            cause = error
            outcome = failure(
                child.name, "dead", "rejected" if isinstance(error, Reject) else "nacked", summarize(error)
            )
        return _InlineJob(job_id, task._registry, result_of(outcome, job_id, task._registry), cause)

    def _await[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._loop and not is_on_event_loop():
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()
        return self.threads.submit(copy_context().run, asyncio.run, coroutine).result()


class _InlineJob(Job[Any]):
    """A child that has already ended. Only its result can be read."""

    def __init__(self, job_id: str, registry: Registry, outcome: object, cause: Exception | None) -> None:
        super().__init__(job_id, registry)
        self._outcome = outcome
        self._cause = cause

    def _result(self, limit: float) -> _waiting.Steps[Any]:
        yield from ()
        if isinstance(self._outcome, JobFailedError):
            raise self._outcome from self._cause
        return self._outcome


def call_directly(task: Definition, args: Sequence[object], kwargs: Payload) -> Any:
    """Gives the call steps of its own, even inside a job."""
    function = task.function
    if not task.is_async:
        with InlineSteps(task) as steps, OwnCall(function):
            try:
                return function(*args, **kwargs)
            finally:
                steps.finish()

    coroutine = function(*args, **kwargs)

    async def call() -> object:
        with InlineSteps(task, asyncio.get_running_loop()) as steps, OwnCall(function):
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
