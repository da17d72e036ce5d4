"""The step that calls a function, and how the error of a step is saved and replayed."""

import asyncio
import functools
import inspect
import time
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from types import FunctionType
from typing import Any

from ..._fork import ExitInChild
from ..._handlers.checks import find_mistake
from ...errors import Reject
from .._codec import Converter
from .._runner.chain import running_job
from .._runner.execution import current_execution
from ..middleware import Middleware, RunningJob, provided_parameters
from .base import Tentative
from .cancels import saving_cancel, wait_for_cancel
from .cursors import check_replay
from .emit import OwnCall, bind_arguments
from .errors import cannot_restore, class_of, encode_error, restore_error
from .lazy_begin import Call
from .open_step import AsyncStep, Ending, OpenStep, inside_run
from .saved import MISSING
from .transactions import Watch, check_no_transaction
from .writes import Writes

type Annotate = Callable[[dict[str, Any]], dict[str, Any]]
"""Follows a step's function, and adds to its record what a later run must check."""


async def run(step: OpenStep, call: functools.partial[Any], converter: Converter) -> Ending:
    provided = _provided_to(call)
    cursors = step.steps.cursors
    variables = step.steps.captures.variables_of(call) if cursors.unsaved else []
    digests = cursors.digests_of({it.name: it.value for it in variables}) if variables else None
    async with step:
        saved = await step.find("run", code=_code_of(call))
        if digests and saved is not MISSING and "digests" in saved:
            check_replay(step.name, saved["digests"], digests)

        if saved is MISSING:
            writes = Writes(step.steps.captures, step.steps.reads, call) if Writes.are_possible(call) else None

            def annotate(record: dict[str, Any]) -> dict[str, Any]:
                return cursors.add_to(writes.add_to(record) if writes else record, digests)

            await step.steps.release_if_stopping(step)
            with saving_cancel(step):
                value, error = await _call_and_save(step, call, provided, converter, annotate)
            if error is not None:
                return await fail(step, error, annotate)
        elif saved["$step"] == "canceled":
            await wait_for_cancel(step, saved["ms"])
        elif saved["$step"] == "error":
            ending = await replay_error(step, saved)
            _check_writes(step, call, saved)
            return ending
        else:
            await step.replay(saved)
            _check_writes(step, call, saved)
            value = saved["value"]

        try:
            return Ending(converter.decode(value))
        except ValueError as problem:
            remedy = "give the step a new name, or retry from it"
            raise Reject(f"the saved value of {step.name!r} does not fit its annotation: {problem}; {remedy}") from None


async def fail(step: OpenStep, error: Exception, annotate: Annotate = dict) -> Ending:
    """Keeps the error until the function goes past it."""
    steps = step.steps
    steps.check_lease()
    # A handler may change the error.
    record = annotate({"$step": "error", **encode_error(error)})

    await steps.order.place(step, None, has_failed=True)
    await steps.order.take_turn(step)
    return _defer(step, error, record, is_put=False)


def _defer(step: OpenStep, error: Exception, record: dict[str, Any], *, is_put: bool) -> Ending:
    steps = step.steps

    def put_as(form: dict[str, Any]) -> None:
        restored = restore_error(step.name, record)
        if not isinstance(restored, class_of(error)):
            raise cannot_restore(step.name, f"another class has the name {type(error).__qualname__}")
        try:
            steps.put(step.name, step.ordered(form))
        except Reject as problem:
            raise cannot_restore(step.name, problem) from None

    def put() -> None:
        put_as(record)
        steps.saved_errors[id(error)] = (step.name, error)

    def keep() -> None:
        # Nothing has acted on the error yet, so it is safe to repeat a step whose error cannot be saved.
        with suppress(Reject):
            put_as(record | {"tentative": True})

    def withdraw() -> None:
        steps.put(step.name, {"$step": "open"} | ({"overtaken": step.position} if step.position else {}))

    steps.save_later(step.name, put, error, tentative=Tentative(error, keep, withdraw, is_put))
    return Ending(error=error)


async def replay_error(step: OpenStep, saved: dict[str, Any]) -> Ending:
    error = restore_error(step.name, saved, step.steps.refuse)
    await step.replay(saved)
    if saved.pop("tentative", False):
        return _defer(step, error, saved, is_put=True)
    step.steps.saved_errors[id(error)] = (step.name, error)
    return Ending(error=error)


def encode_value(name: str, converter: Converter, value: object) -> object:
    """Raises `Reject`, because a retry would only repeat the step's effects."""
    if mistake := find_mistake(value):
        if asyncio.iscoroutine(value):
            value.close()
        raise Reject(f"the step {name!r}: {mistake}")
    try:
        return converter.encode(value)
    except (ValueError, OverflowError, RecursionError) as error:
        raise Reject(f"the value of {name!r} cannot be saved: {error}") from None


async def _call_and_save(
    step: OpenStep,
    call: functools.partial[Any],
    provided: Mapping[str, Middleware],
    converter: Converter,
    annotate: Annotate,
) -> Ending:
    step.deadline = await step.find_deadline()
    steps = step.steps
    if steps.skips.is_unflushed:
        steps.skips.is_unflushed = False
        await step.offload(steps.values.flush)
    await steps.confirm_lease(step)
    started_at = time.monotonic()
    call = bind_arguments(call, step)
    token = inside_run.set(step)
    ending = None
    try:
        ending = await (_call_in_middleware(step, call, provided) if provided else call_function(step, call))
    finally:
        inside_run.reset(token)
        steps.end_function(step, has_failed=ending is None or ending.error is not None)
    steps.longest_call = max(steps.longest_call, time.monotonic() - started_at)

    if step.refusal:
        raise step.refusal
    if ending.error is not None:
        return ending

    value = encode_value(step.name, converter, ending.value)
    # A function that was told to stop may have returned before its work was done.
    steps.check_lease()
    # Many connections begin their transaction only at the first statement.
    check_no_transaction(step.name)

    record = annotate({"$step": "value", "value": value})
    try:
        await steps.order.place(step, record)
        await step.offload(steps.values.flush)
    except asyncio.CancelledError:
        # The work is done, so a retry must not repeat it.
        if step.record is None:
            steps.order.put_now(step, record)
        steps.values.flushes_at_close = True
        raise
    await steps.order.take_turn(step)
    return Ending(value)


async def call_function(step: OpenStep, call: Callable[..., Any], /, **provided: object) -> Ending:
    try:
        # The round of a loop has no output of its own.
        with Call(provided.values()), OwnCall(call, step if inside_run.get() is step else None):
            value = call(**provided)
            return Ending(await value if isinstance(step, AsyncStep) and inspect.isawaitable(value) else value)
    except Exception as error:
        return Ending(error=error)


async def _call_in_middleware(step: OpenStep, call: Callable[..., Any], provided: Mapping[str, Middleware]) -> Ending:
    """The middleware ends before the save, so a commit that fails is an error of the step."""
    execution = current_execution.get()
    job = running_job(execution) if execution else RunningJob("", "", 1, False, {})
    ending = Ending()
    try:
        with Watch(is_attempt=False) as watch:
            async with AsyncExitStack() as stack:
                layers = {it.function: it for it in provided.values()}
                values = {function: await it.enter_async(stack, job) for function, it in layers.items()}
                watch.add(values.values())
                with ExitInChild():
                    ending = await call_function(
                        step, call, **{name: values[it.function] for name, it in provided.items()}
                    )

                if (error := step.refusal or ending.error) is not None:
                    raise error
                step.steps.check_lease()
    except Exception as error:
        return Ending(error=error)
    # If a middleware has swallowed the error, the step still has no value.
    return ending


def _check_writes(step: OpenStep, call: functools.partial[Any], saved: dict[str, Any]) -> None:
    if "wrote" in saved:
        Writes(step.steps.captures, step.steps.reads, call).check_replay(step.name, saved["wrote"])


def _code_of(call: functools.partial[Any]) -> object:
    """Equal for all closures of one function."""
    function = call.args[0] if call.func is asyncio.to_thread and call.args else call.func
    return getattr(function, "__code__", None) or getattr(function, "__qualname__", None)


def _provided_to(call: functools.partial[Any]) -> dict[str, Middleware]:
    """The parameters with a default from `provide` that the call leaves open."""
    function = call.func
    # Reading a signature takes longer than the rest of a saved step.
    if isinstance(function, FunctionType) and not (function.__defaults__ or function.__kwdefaults__ or vars(function)):
        return {}

    # Some built-in functions have no signature, and the call itself reports wrong arguments.
    with suppress(ValueError):
        return provided_parameters(call)
    return {}
