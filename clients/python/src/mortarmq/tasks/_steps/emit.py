"""The value of `step.emit`, which belongs to the job and the step whose function has read it.

The context cannot name them. A shared thread keeps that of the job which has started it, and the leader of a batch
calls the callbacks of other jobs in its own.
"""

import asyncio
import dis
import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, NoReturn

from ...errors import Reject
from ...message import log
from .._runner.execution import current_execution
from .base import Steps
from .open_step import OpenStep
from .output import encode_output

_LOAD_ATTR = dis.opmap["LOAD_ATTR"]
_UNKNOWN_JOB = (
    "step.emit can be read only in the body of the function of a step or task; "
    "pass it on from there, as in `model.stream(prompt, on_token=step.emit)`"
)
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
        """Whether the frame is that of this very call. Only decorators may lie between it and the caller."""
        layers = [*_layers_of(self._function)]
        inside = [it.f_code for it in self.frames_to(frame)]
        return frame.f_code in layers and inside.count(frame.f_code) == 1 and (len(inside) == 1 or len(layers) > 1)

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


def _layers_of(function: Any) -> Iterator[CodeType | None]:
    """The code of a callable and of each that it wraps. That of a decorator which is no function is `None`."""
    if isinstance(function, functools.partial):
        yield from _layers_of(function.func)
    elif inspect.ismethod(function):
        yield from _layers_of(function.__func__)
    elif (wrapped := getattr(function, "__wrapped__", None)) is not None:
        yield function.__code__ if inspect.isfunction(function) else None
        yield from _layers_of(wrapped)
    elif inspect.isfunction(function):
        yield function.__code__
    elif callable(function) and not inspect.ismethoddescriptor(call := type(function).__call__):
        yield from _layers_of(call)
