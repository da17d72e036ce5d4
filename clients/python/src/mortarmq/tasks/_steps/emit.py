"""Finds the job and the step to which an emitted value belongs.

A thread or task that serves many jobs, such as the reader of a shared client, keeps the context of the job that has
started it. So `step.emit` is bound where it is read, and only the step's or job's own code can bind it.
"""

import asyncio
import dis
import functools
import inspect
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from ...errors import Reject
from ...message import log
from .._runner.execution import current_execution
from .base import EMIT_OUTSIDE_STEP, Steps
from .branches import current_branch, own_branch, waiters_of
from .inline import direct_call
from .open_step import OpenStep, inside_run
from .output import encode_output

_LOAD_ATTR = dis.opmap["LOAD_ATTR"]
_LOOP_MODULES = ("asyncio.base_events", "uvloop.loop")
_UNKNOWN_JOB = (
    "step.emit cannot tell its job in an import, or in a thread, task or callback that other jobs may share; "
    "read `emit = step.emit` in the function of the step or task, and pass that on"
)


class Emit:
    """The value of `step.emit`. Without a job, it refuses every call."""

    __slots__ = ("_execution", "_step", "_steps")

    def __init__(self, steps: Steps | None = None, step: OpenStep | None = None) -> None:
        self._steps = steps
        self._step = step
        self._execution = current_execution.get() if steps else None

    @classmethod
    def read_by(cls, frame: FrameType, find_steps: Callable[[], Steps]) -> Emit:
        """Binds it to the caller's job and step. An import or a module's own code would keep it for later jobs too."""
        code, execution = frame.f_code, current_execution.get()
        is_in_function = code.co_flags & inspect.CO_OPTIMIZED and code.co_code[frame.f_lasti] == _LOAD_ATTR
        is_in_job = execution.is_running() if execution else direct_call.get()
        if not (is_in_function and is_in_job and _is_context_reliable()):
            return cls()

        step = _step_of(steps := find_steps())
        return cls(steps, None if step and step.has_returned else step)

    def passed_to(self, step: OpenStep) -> Emit:
        is_free = self._step is None and self._steps in (None, step.steps)
        return Emit(step.steps, step) if is_free else self

    def __call__(self, value: object) -> None:
        if (steps := self._steps) is None:
            # The context may be that of a job which has no part in this call, so it is not a refusal of that job.
            log.warning("%s", _UNKNOWN_JOB)
            raise Reject(_UNKNOWN_JOB)

        # A thread or timer may have outlived its step or its job.
        step = self._step
        if (self._execution and not self._execution.is_running()) or (step and step.has_returned):
            return

        try:
            steps.check_lease()
        except Exception:
            # Elsewhere it would end a task that other jobs need.
            if _is_called_by(steps):
                raise
            return

        try:
            if step is None and steps.has_steps and (step := _find_step(steps)) is None:
                return
            steps.emit(step, encode_output(value))
        except Reject as refusal:
            if step:
                step.refusal = refusal
            raise steps.refuse(refusal) from None


def bind_arguments(call: functools.partial[Any], step: OpenStep) -> functools.partial[Any]:
    """Gives a step each `step.emit` among its arguments, which was read before it began."""

    def bind(value: object) -> object:
        return value.passed_to(step) if type(value) is Emit else value

    args = [*map(bind, call.args)]
    if call.func is asyncio.to_thread:
        args.insert(0, functools.partial(_call_on_thread, step))
    return functools.partial(call.func, *args, **{name: bind(it) for name, it in call.keywords.items()})


def _call_on_thread(step: OpenStep, function: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    step.function_branch = threading.current_thread()
    return function(*args, **kwargs)


def _find_step(steps: Steps) -> OpenStep | None:
    """For a job with steps. Without a result, the value is dropped."""
    if _is_called_by(steps):
        if (step := _step_of(steps)) is None:
            raise Reject(EMIT_OUTSIDE_STEP)
        if not step.has_returned:
            return step
    steps.refuse_stray_output()
    return None


def _step_of(steps: Steps) -> OpenStep | None:
    return step if (step := inside_run.get()) and step.steps is steps else None


def _is_called_by(steps: Steps) -> bool:
    execution, inline = current_execution.get(), direct_call.get()
    found = inline if inline and inline.caller is execution else execution and execution.steps
    return found is steps and _is_context_reliable()


def _is_context_reliable() -> bool:
    """Whether the caller is the function of the context's step or job, or a task that only this job awaits."""
    branch, step, own = current_branch(), inside_run.get(), own_branch.get()
    # A direct call inside a step has steps of its own.
    owner = step.function_branch if step and direct_call.get() in (None, step.steps) else own
    if isinstance(branch, threading.Thread):
        return branch is owner and asyncio._get_running_loop() is None

    found: list[asyncio.Future[Any]] = [branch]
    for future in found:
        if future is not owner:
            found += (it for it in getattr(future, "_asyncio_awaited_by", None) or () if it not in found)

    tasks = [it for it in found if isinstance(it, asyncio.Task)]
    if any(it.get_context().get(own_branch) is not own for it in tasks):
        return False
    return any(map(_is_awaited_by_own_thread, tasks)) if owner is threading.current_thread() else owner in tasks


def _is_awaited_by_own_thread(task: asyncio.Task[Any]) -> bool:
    """Whether a thread of the caller's step waits for it, as in `asyncio.run`."""
    ends_loop = any(getattr(it, "__module__", None) in _LOOP_MODULES for it in waiters_of(task))
    is_same_step = all(task.get_context().get(it) is it.get() for it in (inside_run, own_branch))
    return is_same_step and ends_loop
