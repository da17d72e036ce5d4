"""Calls a function inside its middleware."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, cast

from ..._dispatcher.logs import identify
from ..._fork import ExitInChild
from .._steps.branches import current_branch, own_branch
from .._steps.emit import OwnCall
from .._steps.lazy_begin import Call
from .._steps.transactions import Watch
from ..middleware import Middleware, RunningJob
from .execution import Execution, Suspension

type Bind = Callable[[Execution, Mapping[str, object]], partial[Any]]
"""Gives the function the arguments of the job, and the provided values by parameter."""


class Chain:
    """The caller checks the result again, because middleware can swallow the exception of a job that must stop.

    Args:
        middleware: The outermost is first.
        provided: By parameter. Those that are not in `middleware` run inside it.
    """

    def __init__(self, bind: Bind, middleware: Sequence[Middleware], provided: Mapping[str, Middleware]) -> None:
        self._bind = bind
        self._provided = provided
        self._layers = list({it.function: it for it in (*middleware, *provided.values())}.values())

    def call(self, execution: Execution) -> object:
        own_branch.set(current_branch())
        with Watch(is_attempt=True) as watch:
            if not self._layers:
                return self._call_function(execution, {})

            job = running_job(execution)
            with ExitStack() as stack:
                values = {layer.function: layer.enter(stack, job) for layer in self._layers}
                watch.add(values.values())
                _prepare_call(execution)
                # A process that the function has forked must not leave the middleware, and commit its transaction.
                with ExitInChild(), Call(values.values()):
                    result = self._call_function(execution, self._by_parameter(values))
                execution.check_result(result)
                return result

        # A middleware has swallowed an exception.
        return None

    async def call_async(self, execution: Execution) -> object:
        own_branch.set(current_branch())
        with Watch(is_attempt=True) as watch:
            if not self._layers:
                return await self._await_function(execution, {})

            job = running_job(execution)
            async with AsyncExitStack() as stack:
                values = {layer.function: await layer.enter_async(stack, job) for layer in self._layers}
                watch.add(values.values())
                _prepare_call(execution)
                with ExitInChild(), Call(values.values()):
                    result = await self._await_function(execution, self._by_parameter(values))
                execution.check_result(result)
                return result

        return None

    def _call_function(self, execution: Execution, provided: Mapping[str, object]) -> object:
        with _Conclusion(execution):
            try:
                with OwnCall(call := self._bind(execution, provided)):
                    return call()
            finally:
                if execution.steps:
                    execution.steps.finish()
        return None

    async def _await_function(self, execution: Execution, provided: Mapping[str, object]) -> object:
        with _Conclusion(execution):
            try:
                with OwnCall(call := self._bind(execution, provided)):
                    return await call()
            finally:
                if execution.steps:
                    await execution.steps.afinish()
        return None

    def _by_parameter(self, values: Mapping[Any, object]) -> dict[str, object]:
        return {name: values[middleware.function] for name, middleware in self._provided.items()}


class _Conclusion:
    """Surrounds the function. To middleware, a suspension is a normal end, and a refusal of a step is an error."""

    def __init__(self, execution: Execution) -> None:
        self._execution = execution

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        is_suspended = error is not None and _is_suspension(error)
        if self._execution.steps and not self._execution.was_stopped:
            self._execution.steps.conclude(None if is_suspended else error)
        return is_suspended


def _is_suspension(error: BaseException) -> bool:
    """A `TaskGroup` wraps it. `except*` would turn any other group into a copy that has lost its class."""
    if issubclass(type(error), BaseExceptionGroup):
        return all(map(_is_suspension, cast(BaseExceptionGroup[BaseException], error).exceptions))
    return type(error) is Suspension


def _prepare_call(execution: Execution) -> None:
    # The job may have been told to stop while it was in its middleware.
    execution.message.check_lease()
    execution.function_context = copy_context()


def running_job(execution: Execution) -> RunningJob:
    if execution.running_job:
        return execution.running_job

    payload = None
    # The call of the function raises this error again, where the middleware sees it.
    with suppress(ValueError, RecursionError):
        payload = execution.message.json()

    task, job_id = identify(execution.fields)
    is_last_attempt = bool(execution.fields.get("last_attempt"))
    arguments = payload if isinstance(payload, dict) else {}
    execution.running_job = RunningJob(
        task, job_id, execution.message.attempt, is_last_attempt, arguments, execution.message.tags
    )
    return execution.running_job
