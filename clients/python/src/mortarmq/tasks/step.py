"""Steps, with which a job resumes after a failure, sleeps, and waits for other jobs or a signal.

    @app.task
    def publish_album(album: int) -> int:
        photos = step.run("list", list_photos, album)
        sizes = step.wait("resized", step.map("resize", resize, photos))
        step.sleep("review", 3600)
        return sum(sizes)

At each resume the function runs from the top, and every step that has a saved value returns it at once. Code outside
steps thus runs again. Steps are found by name, which a run may use once. The functions whose names start with `a` are
for `async` tasks.

A name has at most 200 bytes, a value 1 MiB, and a job 100,000 names and 64 MiB. Beyond that, a step raises `Reject`.
A value in the app's store counts only as its reference.
"""

import asyncio
import functools
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Literal, Protocol, cast, overload

from .._coroutines import complete
from .._durations import Duration, milliseconds, seconds
from ..errors import Postpone, Reject
from ._codec import JSON, converter_of, result_converter
from ._runner.execution import current_execution
from ._signals import check_signal_name
from ._steps import children
from ._steps import loop as loops
from ._steps import run as runs
from ._steps.attempt import AttemptSteps
from ._steps.base import Steps, check_name, now_ms
from ._steps.emit import Emit
from ._steps.inline import direct_call, is_on_event_loop
from ._steps.loop import Done
from ._steps.open_step import AsyncStep, Ending, OpenStep
from ._steps.saved import MISSING
from ._storage import NoStoreError
from .job import Job
from .task import Enqueuer

__all__ = [
    "Done",
    "aload",
    "aloop",
    "amap",
    "arun",
    "asave",
    "asleep",
    "asleep_until",
    "astart",
    "await_",
    "await_for_signal",
    "done",
    "emit",
    "load",
    "loop",
    "map",
    "progress",
    "run",
    "save",
    "sleep",
    "sleep_until",
    "start",
    "wait",
    "wait_for_signal",
]


_OUTSIDE_TASK = (
    "steps work only inside a running task; test a Django task with `drain`, "
    "and start a thread's function with `contextvars.copy_context().run`"
)
_creation_lock = threading.Lock()


class _DjangoTask[**P, Result](Protocol):
    @property
    def func(self) -> Callable[..., Result]: ...

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> object: ...

    def get_backend(self) -> object: ...


type _Child[**P, R] = Enqueuer[P, R] | _DjangoTask[P, R]


def run[**P, R](name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Calls the function and saves its value, which its annotation converts as a result. A resume skips the call.

    The call is repeated if its error ends the attempt, or if its worker fails before the save. An error that the job
    goes past is saved instead. The function may have parameters from `provide`, whose middleware ends before the save.
    Of the steps, only `save`, `load`, `progress` and `emit` work inside it.
    """
    converter = result_converter(function, f"the step {name!r}")
    call = functools.partial(function, *args, **kwargs)
    return cast(R, complete(runs.run(_blocking(name), call, converter)).unwrap())


async def arun[**P, R](name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """As `run`, for an `async` function. Several may run at once."""
    converter = result_converter(function, f"the step {name!r}")
    call = functools.partial(function, *args, **kwargs)
    if cast(object, function) is not asyncio.to_thread:
        return cast(R, (await runs.run(_async(name), call, converter)).unwrap())

    # A cancellation does not stop a thread, so its work must still be saved.
    async def run_to_end() -> Ending:
        return await runs.run(_async(name), call, converter)

    return cast(R, (await asyncio.shield(run_to_end())).unwrap())


def sleep(name: str, duration: Duration) -> None:
    """Postpones the job for `duration` seconds from the first run that gets here. It holds no slot meanwhile."""
    complete(_sleep(_blocking(name), duration))


async def asleep(name: str, duration: Duration) -> None:
    await _sleep(_async(name), duration)


def sleep_until(name: str, when: datetime) -> None:
    """As `sleep`, until a time that has a time zone. A time that has passed means now."""
    complete(_sleep(_blocking(name), _time_until(when)))


async def asleep_until(name: str, when: datetime) -> None:
    await _sleep(_async(name), _time_until(when))


def start[**P, R](name: str, task: _Child[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
    """Stores a child and its id in one commit. For a job's options, pass `task.options(...)`, or Django's `using`."""
    step = _blocking(name)
    return cast(Job[R], complete(children.start(step, _enqueuer_of(task, step), None, args, kwargs)).unwrap())


async def astart[**P, R](name: str, task: _Child[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
    step = _async(name)
    return cast(Job[R], (await children.start(step, _enqueuer_of(task, step), None, args, kwargs)).unwrap())


def map[T, **P, R](
    name: str, task: _Child[Concatenate[T, P], R], inputs: Iterable[T], /, *args: P.args, **kwargs: P.kwargs
) -> list[Job[R]]:
    """As `start`, for up to 1,000 children. Each has one input as its first argument, and they share the others.

    Every run must pass the same inputs in the same order.
    """
    step = _blocking(name)
    child = _enqueuer_of(task, step)
    return cast(list[Job[R]], complete(children.start(step, child, _inputs(child, inputs), args, kwargs)).unwrap())


async def amap[T, **P, R](
    name: str, task: _Child[Concatenate[T, P], R], inputs: Iterable[T], /, *args: P.args, **kwargs: P.kwargs
) -> list[Job[R]]:
    step = _async(name)
    child = _enqueuer_of(task, step)
    return cast(list[Job[R]], (await children.start(step, child, _inputs(child, inputs), args, kwargs)).unwrap())


@overload
def wait[R](
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> R: ...
@overload
def wait[R](name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: bool) -> R | Exception: ...
@overload
def wait[R](
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> list[R]: ...
@overload
def wait[R](
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: bool
) -> list[R | Exception]: ...
def wait(name: str, jobs: Any, *, timeout: Duration | None = None, return_exceptions: bool = False) -> Any:
    """Postpones the job until one job, or up to 1,000, have ended, and returns their results. It holds no slot.

    Args:
        timeout: Seconds from the first run that gets here. Each job that has not ended by then fails with
            `TimeoutError`, and continues.
        return_exceptions: Return the errors in place of results. Otherwise the first is raised, as by `Job.result`.
            If it ends the attempt, the next one reads the jobs again, so retrying a dead child repairs its parent.
    """
    return complete(_wait(_blocking(name), jobs, timeout, return_exceptions)).unwrap()


@overload
async def await_[R](
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> R: ...
@overload
async def await_[R](
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: bool
) -> R | Exception: ...
@overload
async def await_[R](
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> list[R]: ...
@overload
async def await_[R](
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: bool
) -> list[R | Exception]: ...
async def await_(name: str, jobs: Any, *, timeout: Duration | None = None, return_exceptions: bool = False) -> Any:
    return (await _wait(_async(name), jobs, timeout, return_exceptions)).unwrap()


@overload
def wait_for_signal[T](name: str, signal: str, type: type[T], *, timeout: Duration | None = None) -> T: ...
@overload
def wait_for_signal(name: str, signal: str, type: object = Any, *, timeout: Duration | None = None) -> Any: ...
def wait_for_signal(name: str, signal: str, type: object = Any, *, timeout: Duration | None = None) -> Any:
    """Postpones the job until `Job.signal` has sent this signal, however early, and returns its value.

    Args:
        type: Converts the value, as an annotation does an argument. A value that does not fit raises `Reject`.
        timeout: Seconds from the first run that gets here, after which this raises `TimeoutError`. If that ends the
            attempt, the next one looks for the signal again.
    """
    return complete(_wait_for_signal(_blocking(name), signal, type, timeout)).unwrap()


@overload
async def await_for_signal[T](name: str, signal: str, type: type[T], *, timeout: Duration | None = None) -> T: ...
@overload
async def await_for_signal(name: str, signal: str, type: object = Any, *, timeout: Duration | None = None) -> Any: ...
async def await_for_signal(name: str, signal: str, type: object = Any, *, timeout: Duration | None = None) -> Any:
    return (await _wait_for_signal(_async(name), signal, type, timeout)).unwrap()


def loop[State, R](name: str, function: Callable[[State], State | Done[R]], state: State) -> R:
    """Calls the function once per round with a JSON state. It returns the next state, or `done(value)` to end the loop.

    Each round may use the same names for its steps, and they are dropped at its end, so a loop can run for ever. A
    round also waits for the children that it has started. It must not change a variable of the run outside it.
    """
    return cast(R, complete(loops.loop(_blocking(name), function, state)).unwrap())


async def aloop[State, R](name: str, function: Callable[[State], Awaitable[State | Done[R]]], state: State) -> R:
    return cast(R, (await loops.loop(_async(name), function, state)).unwrap())


@overload
def done() -> Done[None]: ...
@overload
def done[R](value: R) -> Done[R]: ...
def done(value: object = None) -> Done[object]:
    """The function of a loop returns this to end it. The loop then returns `value`."""
    return Done(value)


def save(name: str, value: object) -> None:
    """Saves a JSON value, such as the cursor of a long loop. It may be repeated, and the last value counts."""
    complete(_save(_blocking(name), value))


async def asave(name: str, value: object) -> None:
    await _save(_async(name), value)


def load(name: str, default: object = None) -> Any:
    """The last value of `save` in any run of this job, or `default`."""
    return complete(_load(_blocking(name), default))


async def aload(name: str, default: object = None) -> Any:
    return await _load(_async(name), default)


def progress(value: object) -> None:
    """Sets the JSON value that `Job.progress` returns. It is saved in the background, so it also suits asyncio."""
    steps = _current_steps()
    try:
        steps.values.set_progress(value)
    except Reject as refusal:
        raise steps.refuse(refusal) from None


if TYPE_CHECKING:

    def emit(value: object) -> None:
        """Adds a value to the output that `Job.events` yields. It is saved in the background, so it also suits asyncio.

        Call it inside the function of `run`, or anywhere in a job without steps. If that code fails or runs again,
        readers get a `reset` for its output. The value can be JSON or any type that an argument can have.

        Read `step.emit` in the body of the step's or task's own function, which binds it to the job and the step. Pass
        it on from there to any other function, callback or thread. If it is read anywhere else, it raises `Reject`,
        as it does below a decorator that could call the function for another job.
        """

else:

    def __getattr__(name):
        if name != "emit":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return Emit.read_by(sys._getframe(1), _current_steps)


def _blocking(name: str) -> OpenStep:
    return OpenStep(_current_steps(blocks=True), name)


def _async(name: str) -> AsyncStep:
    return AsyncStep(_current_steps(), name)


def _current_steps(*, blocks: bool = False) -> Steps:
    execution = current_execution.get()
    if (inline := direct_call.get()) and inline.caller is execution:
        return inline

    if execution is None or not execution.is_running():
        raise RuntimeError(_OUTSIDE_TASK)
    if blocks and execution.routine.info.is_async and is_on_event_loop():
        raise RuntimeError("this step would block the event loop; use its asyncio form, such as `await step.arun(...)`")
    with _creation_lock:
        execution.steps = execution.steps or AttemptSteps(execution)
    return execution.steps


async def _sleep(step: OpenStep, duration: Duration) -> None:
    until_ms = now_ms() + _delay_ms("duration", duration)
    async with step:
        await step.steps.sleep(step, until_ms)


async def _wait(step: OpenStep, jobs: Any, timeout: Duration | None, return_exceptions: bool) -> Ending:
    timeout_ms = None if timeout is None else _delay_ms("timeout", timeout)
    async with step:
        listed = [jobs] if isinstance(jobs, Job) else children.within_limit(step.name, jobs)
        if not all(isinstance(job, Job) for job in listed):
            raise TypeError("wait takes a Job or a list of them; for an id, pass `app.job(id)`")
        results = await step.steps.wait(step, listed, timeout_ms)

    for job, result in zip(listed, results, strict=True):
        if not isinstance(result, TimeoutError):
            for it in step.rounds:
                it.children.pop(job, None)
    error = None if return_exceptions else next((it for it in results if isinstance(it, Exception)), None)
    return Ending(results[0] if isinstance(jobs, Job) else results, error)


async def _wait_for_signal(step: OpenStep, signal: str, annotation: object, timeout: Duration | None) -> Ending:
    if isinstance(annotation, int | float | timedelta):
        raise TypeError(f"type must be a type, not {annotation!r}; for a time, pass `timeout=`")
    converter = converter_of(annotation, f"the signal {signal!r}")
    timeout_ms = None if timeout is None else _delay_ms("timeout", timeout)
    async with step:
        try:
            check_signal_name(signal)
        except ValueError as problem:
            raise Reject(str(problem)) from None

        if (ending := await step.steps.wait_for_signal(step, signal, timeout_ms)).error is not None:
            return ending
        try:
            return Ending(converter.decode(ending.value))
        except ValueError as problem:
            raise Reject(f"the signal {signal!r} does not fit the type of the wait {step.name!r}: {problem}") from None


async def _save(step: OpenStep, value: object) -> None:
    step.is_cursor = True
    async with step:
        if step.round:
            problem = f"{step.own_name!r} cannot be saved in a round of a loop, whose end would drop it"
            raise Reject(f"{problem}; keep it in the loop's state, or in that of a nested loop")
        if step.outer:
            step.steps.note_cursor(step.outer)
        step.steps.check_no_follow_ups(step.name)
        await step.find("value")
        await step.steps.skips.read(step)
        step.steps.skips.save(step)
        step.steps.values.catch_up()
        step.steps.cursors.unsaved.pop(step.name, None)
        step.steps.put(step.name, {"$step": "value", "value": runs.encode_value(step.name, JSON, value)})
        await step.offload(step.steps.values.flush)
        if not step.outer and step.steps.skips.may_end_page:
            await step.steps.release_if_stopping(step)


async def _load(step: OpenStep, default: object) -> Any:
    # No round can save a value, so it has no prefix.
    step.name = step.own_name
    try:
        check_name(step)
        step.steps.note_step()
        saved = await step.unpack(step.steps.tagged(step.name, await step.read(step.name), "value"))
        await step.steps.skips.read(step)
    except (Reject, NoStoreError) as refusal:
        raise step.steps.refuse(refusal) from None
    step.steps.values.reach(step.name, is_replayed=False)
    if not step.outer:
        step.steps.cursors.load(step.name, saved)
    return default if saved is MISSING else saved["value"]


def _delay_ms(name: str, duration: Duration) -> int:
    """A time that has passed means now. `Postpone` checks the rest of the range."""
    return milliseconds(name, Postpone(0 if seconds(name, duration) < 0 else duration).delay)


def _time_until(when: datetime) -> timedelta:
    if not isinstance(when, datetime):
        raise TypeError(f"when must be a datetime, not {type(when).__name__}")
    if when.utcoffset() is None:
        raise ValueError("when must have a time zone, as in `datetime.now(UTC)`")
    return timedelta(seconds=when.timestamp() - now_ms() / 1000)


def _inputs[T](task: Enqueuer[..., Any], inputs: Iterable[T]) -> Iterable[T]:
    task._check_inputs(inputs)
    return iter(inputs)


def _enqueuer_of(task: object, step: OpenStep) -> Enqueuer[..., Any]:
    if hasattr(task, "get_backend"):
        if not hasattr(backend := task.get_backend(), "_enqueuer") or not isinstance(step.steps, AttemptSteps):
            raise TypeError("a Django task can be a child only with MortarMQ's backend, and under a worker or `drain`")
        task = backend._enqueuer(task)

    if not isinstance(task, Enqueuer):
        raise TypeError(f"a child needs a task, or `task.options(...)` without a connection, not {type(task).__name__}")
    if "idempotency_key" in task._options:
        raise TypeError(f"{task.name}: a child is stored exactly once, so it takes no idempotency_key")
    if "database" in task._options:
        raise TypeError(f"{task.name}: a child is stored with its step, so it takes no database")
    return task
