"""Finds the job and the step to which an emitted value belongs.

A task that serves many jobs, such as the reader of a shared client, keeps the context of the job that has started it.
So `step.emit` is bound where it is read, and the context of a task counts only while its step or job awaits that task.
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
    "step.emit cannot tell its job in an asyncio task or callback that no step awaits, which other jobs may share; "
    "pass `step.emit` itself as the callback, or read `emit = step.emit` in the step"
)


class Emit:
    """The value of `step.emit`. Without a job, it asks the context at each call."""

    __slots__ = ("_execution", "_find_steps", "_step", "_steps")

    def __init__(
        self, find_steps: Callable[[], Steps], steps: Steps | None = None, step: OpenStep | None = None
    ) -> None:
        self._find_steps = find_steps
        self._steps = steps
        self._step = step
        self._execution = current_execution.get() if steps else None

    def read_by(self, frame: FrameType) -> Emit:
        """Binds it to the caller's job and step. An import or a module's own code keeps it for later jobs too."""
        code, execution = frame.f_code, current_execution.get()
        is_in_function = code.co_flags & inspect.CO_OPTIMIZED and code.co_code[frame.f_lasti] == _LOAD_ATTR
        is_in_job = execution.is_running() if execution else direct_call.get()
        if not (is_in_function and is_in_job and _is_context_reliable()):
            return self

        step = _step_of(steps := self._find_steps())
        return self if step and step.has_returned else Emit(self._find_steps, steps, step)

    def passed_to(self, step: OpenStep) -> Emit:
        is_free = self._step is None and self._steps in (None, step.steps)
        return Emit(self._find_steps, step.steps, step) if is_free else self

    def __call__(self, value: object) -> None:
        if self._steps is None and own_branch.get() and not _is_context_reliable():
            # The context may be that of a job which has no part in this call, so it is not a refusal of that job.
            log.warning("%s", _UNKNOWN_JOB)
            raise Reject(_UNKNOWN_JOB)

        # A thread or timer may have outlived its step or its job.
        execution = self._execution if self._steps else current_execution.get()
        if (execution and execution._has_returned) or (self._step and self._step.has_returned):
            return
        steps = self._steps if self._steps and (not execution or execution.is_running()) else self._find_steps()

        try:
            steps.check_lease()
        except Exception:
            # Elsewhere it would end a task that other jobs need.
            if self._is_called_by(steps):
                raise
            return

        step = self._step
        try:
            if step is None and steps.has_steps and (step := self._find_step(steps)) is None:
                return
            steps.emit(step, encode_output(value))
        except Reject as refusal:
            if step:
                step.refusal = refusal
            raise steps.refuse(refusal) from None

    def _find_step(self, steps: Steps) -> OpenStep | None:
        """For a job with steps. Without a result, the value is dropped."""
        if self._is_called_by(steps):
            step = _step_of(steps)
            if step is None and (not steps.running or current_branch() is own_branch.get()):
                raise Reject(EMIT_OUTSIDE_STEP)
            if step and step.has_failed:
                return None
            if step and not step.has_returned:
                return step
        # The caller may be a connection that an earlier step has opened.
        return steps.only_running()

    def _is_called_by(self, steps: Steps) -> bool:
        if self._steps is None:
            return True
        execution, inline = current_execution.get(), direct_call.get()
        found = inline if inline and inline.caller is execution else execution and execution.steps
        return found is steps and _is_context_reliable()


def bind_arguments(call: functools.partial[Any], step: OpenStep) -> functools.partial[Any]:
    """Gives a step each `step.emit` among its arguments, which was read before it began."""

    def bind(value: object) -> object:
        return value.passed_to(step) if type(value) is Emit else value

    return functools.partial(call.func, *map(bind, call.args), **{name: bind(it) for name, it in call.keywords.items()})


def _step_of(steps: Steps) -> OpenStep | None:
    return step if (step := inside_run.get()) and step.steps is steps else None


def _is_context_reliable() -> bool:
    """A thread gets a context only on purpose, as from `to_thread`. Every task and callback inherits one."""
    if isinstance(branch := current_branch(), threading.Thread):
        return asyncio._get_running_loop() is None

    step, own = inside_run.get(), own_branch.get()
    # A direct call inside a step has steps of its own.
    is_in_step = step and direct_call.get() in (None, step.steps)
    owner = step.branch if step and is_in_step else own
    found: list[asyncio.Future[Any]] = [branch]
    for future in found:
        if future is owner or (isinstance(future, asyncio.Task) and _is_awaited_by_own_thread(future)):
            return True
        found += (it for it in getattr(future, "_asyncio_awaited_by", None) or () if it not in found)
    return False


def _is_awaited_by_own_thread(task: asyncio.Task[Any]) -> bool:
    """Whether a thread of the caller's step waits for it, as in `asyncio.run`."""
    ends_loop = any(getattr(it, "__module__", None) in _LOOP_MODULES for it in waiters_of(task))
    is_same_step = all(task.get_context().get(it) is it.get() for it in (inside_run, own_branch))
    return is_same_step and ends_loop
