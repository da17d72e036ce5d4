"""The value of `step.emit`, which belongs to the job and the step whose function has read it.

The context cannot name them. A shared thread keeps that of the job which has started it, and the leader of a batch
calls the callbacks of other jobs in its own.
"""

import asyncio
import dis
import functools
import inspect
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from traceback import walk_stack
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, NoReturn

from ...errors import Reject
from ...message import log
from .._runner.execution import current_execution
from .base import Steps
from .open_step import OpenStep
from .output import encode_output

_LOAD_ATTR = dis.opmap["LOAD_ATTR"]
_UNKNOWN_JOB = (
    "step.emit can be read only in the body of the function of a step or task, and not below a decorator that could "
    'call it for another job; pass it on, as in `step.run("answer", lambda: answer(prompt, on_token=step.emit))`'
)
_PASS_THROUGH_MODULES = ("mortarmq.", "contextlib.", "opentelemetry.util._decorator.")
"""Their decorators make only the call that they were given. On the stack, any other looks the same as a batcher."""
_own_call: ContextVar[OwnCall | None] = ContextVar("mortarmq_own_call", default=None)


class Emit:
    """Without a job, it refuses every call. An import or a `getattr` gets that, because tools read all names."""

    __slots__ = ("_execution", "_step", "_steps")

    def __init__(self, steps: Steps | None = None, step: OpenStep | None = None) -> None:
        self._steps = steps
        self._step = step
        self._execution = current_execution.get() if steps else None

    @classmethod
    def read_by(cls, frame: FrameType, find_steps: Callable[[], Steps]) -> Emit:
        # A lazy import is resolved in the function that first uses it, and keeps the value for later jobs.
        is_attribute = frame.f_code.co_code[frame.f_lasti] == _LOAD_ATTR
        if is_attribute and (call := _own_call.get()) and call.is_body(frame):
            return cls(call.step.steps if call.step else find_steps(), call.step)
        # A refusal of the call could be raised in a shared thread, and never reach the code that has read it.
        if is_attribute and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
            _refuse_unknown_job()
        return cls()

    def passed_to(self, step: OpenStep) -> Emit:
        return Emit(step.steps, step) if self._step is None and self._steps is step.steps else self

    def __call__(self, value: object) -> None:
        if (steps := self._steps) is None:
            _refuse_unknown_job()

        # A thread or timer may have outlived its step or its job.
        step = self._step
        if (self._execution and not self._execution.is_running()) or (step and step.has_returned):
            return

        try:
            steps.check_lease()
        except Exception:
            # Elsewhere it would end a thread or task that other jobs need.
            call = _own_call.get() if current_execution.get() is self._execution else None
            if call and call.frames_to(sys._getframe()):
                raise
            return

        try:
            steps.emit(step, encode_output(value))
        except Reject as refusal:
            if step:
                step.refusal = refusal
            raise steps.refuse(refusal) from None


class OwnCall:
    """Surrounds the call of a task's, loop's or step's function, and the await of its result, in the same frame."""

    def __init__(self, function: object, step: OpenStep | None = None) -> None:
        self.step = step
        self._function = function

    def __enter__(self) -> None:
        self._caller: FrameType | None = sys._getframe(1)
        self._outer = _own_call.get()
        _own_call.set(self)

    def __exit__(self, *exception: object) -> None:
        # A thread or task may keep the context, which must not keep the arguments.
        self._caller = self._function = None
        _own_call.set(self._outer)

    def is_body(self, frame: FrameType) -> bool:
        """Whether the frame is that of this very call. Only pass-through decorators may lie above it."""
        if frame.f_code is not _code_of(self._function) or not (frames := self.frames_to(frame)):
            return False
        return all(_is_pass_through(it.f_globals) for it in frames[1:])

    def frames_to(self, frame: FrameType) -> list[FrameType]:
        """Those through which this call has reached the frame, including that one. It is empty for any other frame."""
        stack = [it for it, _ in walk_stack(frame)]
        return stack[: stack.index(self._caller)] if self._caller in stack else []


def bind_arguments(call: functools.partial[Any], step: OpenStep) -> functools.partial[Any]:
    """Gives a step each `step.emit` in its call, which was read before it began."""

    def bind(value: Any) -> Any:
        return value.passed_to(step) if type(value) is Emit else value

    args, keywords = [*map(bind, call.args)], {name: bind(it) for name, it in call.keywords.items()}
    if call.func is asyncio.to_thread:
        args.insert(0, functools.partial(_call_on_thread, step))
    return functools.partial(bind(call.func), *args, **keywords)


def _refuse_unknown_job() -> NoReturn:
    # The context may be that of a job which has no part in this code, so it is not a refusal of that job.
    log.warning("%s", _UNKNOWN_JOB)
    raise Reject(_UNKNOWN_JOB)


def _call_on_thread(step: OpenStep, function: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    with OwnCall(function, step):
        return function(*args, **kwargs)


def _code_of(function: Any) -> CodeType | None:
    """The code that a callable runs, below any pass-through decorators."""
    # A proxy can pass `isinstance` for the function that it wraps.
    kind = type(function)
    if kind is functools.partial:
        return _code_of(function.func)
    if kind is MethodType:
        return _code_of(function.__func__)
    if kind is FunctionType:
        is_wrapper = hasattr(function, "__wrapped__") and _is_pass_through(function.__globals__)
        return _code_of(function.__wrapped__) if is_wrapper else function.__code__
    if kind is functools._lru_cache_wrapper:
        return _code_of(function.__wrapped__)
    return _code_of(kind.__call__) if type(kind.__call__) is FunctionType else None


def _is_pass_through(module: Mapping[str, Any]) -> bool:
    return f"{module.get('__name__')}.".startswith(_PASS_THROUGH_MODULES)
