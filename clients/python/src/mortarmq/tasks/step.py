"""Steps, with which a job resumes after a failure, sleeps, and waits for other jobs.

    @app.task
    def publish_album(album: int) -> int:
        photos = step.run("list", list_photos, album)
        sizes = step.wait("resized", step.map("resize", resize, photos))
        step.sleep("review", 3600)
        return sum(sizes)

At each resume the function runs from the top, and every step that has a saved value returns it at once. Code outside
steps thus runs again. Steps are found by name, which a run may use once. The functions whose names start with `a` are
for `async` tasks.

A name has at most 200 bytes, a value 64 KiB, and a job 10,000 names and 16 MiB. Beyond a limit, a step raises `Reject`.
"""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Concatenate, Literal, ParamSpec, Protocol, TypeAlias, TypeVar, cast, overload

from .._consumer.handler import find_mistake, is_in_idempotent_call
from .._durations import Duration, milliseconds
from ..errors import Postpone, Reject
from ._codec import JSON, Converter, result_converter
from ._runner.execution import Suspension, current_execution
from ._steps.attempt import AttemptSteps
from ._steps.base import POLL_INTERVAL, Steps, check_name, inside_run
from ._steps.inline import direct_call, is_on_event_loop
from ._steps.saved import MISSING
from .job import Job
from .task import BATCH_MAX, Enqueuer

__all__ = [
    "aload",
    "amap",
    "arun",
    "asave",
    "asleep",
    "astart",
    "await_",
    "load",
    "map",
    "progress",
    "run",
    "save",
    "sleep",
    "start",
    "wait",
]

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
Result = TypeVar("Result", covariant=True)

_OUTSIDE_TASK = (
    "steps work only inside a running task; test a Django task with `drain`, "
    "and start a thread's function with `contextvars.copy_context().run`"
)
_creation_lock = threading.Lock()


class _DjangoTask(Protocol[P, Result]):
    @property
    def func(self) -> Callable[..., Result]: ...

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> object: ...

    def get_backend(self) -> object: ...


_Child: TypeAlias = Enqueuer[P, R] | _DjangoTask[P, R]


def run(name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Calls the function and saves its value, which its annotation converts as a result. A resume skips the call.

    The call is repeated if it raises, or if its worker fails before the save. Of the steps, only `save`, `load` and
    `progress` work inside it.
    """
    converter = result_converter(function, f"the step {name!r}")
    with _Step(name) as steps:
        if (value := _find_or_release(steps, name)) is MISSING:
            with _Call(steps):
                value = _encode(name, converter, function(*args, **kwargs))
            steps.save(name, value)
    return cast(R, converter.decode(value))


async def arun(name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """As `run`, for an `async` function. Several may run at once."""
    converter = result_converter(function, f"the step {name!r}")
    async with _Step(name) as steps:
        if (value := await steps.offload(_find_or_release, steps, name)) is MISSING:
            with _Call(steps):
                value = _encode(name, converter, await function(*args, **kwargs))
            await steps.offload(steps.save, name, value)
    return cast(R, converter.decode(value))


def sleep(name: str, duration: Duration) -> None:
    """Postpones the job for `duration` seconds from the first run that gets here. It holds no slot meanwhile."""
    with _Step(name, pauses=True) as steps:
        steps.sleep(name, _delay_ms("duration", duration))


async def asleep(name: str, duration: Duration) -> None:
    async with _Step(name, pauses=True) as steps:
        await steps.offload_pause(steps.sleep, name, _delay_ms("duration", duration))


def start(name: str, task: _Child[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
    """Enqueues a child, and saves its id. For the options of a job, pass `task.options(...)`, or Django's `using`."""
    with _Step(name) as steps:
        child = _enqueuer_of(task, steps)
        return steps.start(name, child, [child._payload(args, kwargs)])[0]


async def astart(name: str, task: _Child[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
    async with _Step(name) as steps:
        child = _enqueuer_of(task, steps)
        return (await steps.offload(steps.start, name, child, [child._payload(args, kwargs)]))[0]


def map(
    name: str, task: _Child[Concatenate[T, P], R], inputs: Iterable[T], /, *args: P.args, **kwargs: P.kwargs
) -> list[Job[R]]:
    """As `start`, for up to 1,000 children. Each has one input as its first argument, and they share the others."""
    with _Step(name) as steps:
        child = _enqueuer_of(task, steps)
        return steps.start(name, child, _within_limit(child._payloads(inputs, args, kwargs)))


async def amap(
    name: str, task: _Child[Concatenate[T, P], R], inputs: Iterable[T], /, *args: P.args, **kwargs: P.kwargs
) -> list[Job[R]]:
    async with _Step(name) as steps:
        child = _enqueuer_of(task, steps)
        return await steps.offload(steps.start, name, child, _within_limit(child._payloads(inputs, args, kwargs)))


@overload
def wait(
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> R: ...
@overload
def wait(name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: bool) -> R | Exception: ...
@overload
def wait(
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> list[R]: ...
@overload
def wait(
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
    with _Step(name, pauses=True) as steps:
        results = steps.wait(name, _listed(jobs), None if timeout is None else _delay_ms("timeout", timeout))
    return _conclude(jobs, results, return_exceptions)


@overload
async def await_(
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> R: ...
@overload
async def await_(
    name: str, jobs: Job[R], *, timeout: Duration | None = None, return_exceptions: bool
) -> R | Exception: ...
@overload
async def await_(
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: Literal[False] = False
) -> list[R]: ...
@overload
async def await_(
    name: str, jobs: Iterable[Job[R]], *, timeout: Duration | None = None, return_exceptions: bool
) -> list[R | Exception]: ...
async def await_(name: str, jobs: Any, *, timeout: Duration | None = None, return_exceptions: bool = False) -> Any:
    async with _Step(name, pauses=True) as steps:
        timeout_ms = None if timeout is None else _delay_ms("timeout", timeout)
        results = await steps.offload_pause(steps.wait, name, _listed(jobs), timeout_ms)
    return _conclude(jobs, results, return_exceptions)


def save(name: str, value: object) -> None:
    """Saves a JSON value, such as the cursor of a long loop. It may be repeated, and the last value counts."""
    with _Step(name, is_cursor=True) as steps:
        _save_cursor(steps, name, value)


async def asave(name: str, value: object) -> None:
    async with _Step(name, is_cursor=True) as steps:
        await steps.offload(_save_cursor, steps, name, value)


def load(name: str, default: object = None) -> Any:
    """The last value of `save` in any run of this job, or `default`."""
    return _load(_current_steps(blocks=True), name, default)


async def aload(name: str, default: object = None) -> Any:
    steps = _current_steps()
    return await steps.offload(_load, steps, name, default)


def progress(value: object) -> None:
    """Sets the JSON value that `Job.progress` returns. It is saved in the background, so it also suits asyncio."""
    _current_steps().values.set_progress(value)


class _Step:
    """Surrounds one step. A suspension leaves it only when the other steps have finished, or it would cancel them."""

    def __init__(self, name: str, *, pauses: bool = False, is_cursor: bool = False) -> None:
        self._name = name
        self._pauses = pauses
        self._is_cursor = is_cursor

    def __enter__(self) -> Steps:
        if suspension := self._begin(_current_steps(blocks=True)):
            self.__exit__(Suspension, suspension, None)
            raise suspension
        return self._steps

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._steps.end(pauses=self._pauses)
        while kind is Suspension and self._steps.running:
            time.sleep(POLL_INTERVAL)

    async def __aenter__(self) -> Steps:
        suspension = self._begin(_current_steps())
        self._task = cast("asyncio.Task[Any]", asyncio.current_task())
        self._steps.tasks.append(self._task)
        if suspension:
            await self.__aexit__(Suspension, suspension, None)
            raise suspension
        return self._steps

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._steps.tasks.remove(self._task)
        self._steps.end(pauses=self._pauses)
        while kind is Suspension and self._steps.running:
            await asyncio.sleep(POLL_INTERVAL)

    def _begin(self, steps: Steps) -> Suspension | None:
        """Returns the exception to raise if another step has already suspended the job."""
        if is_in_idempotent_call.get():
            problem = "a suspension would roll back what the saved steps of an idempotent function have written"
            raise RuntimeError(f"the step {self._name!r}: {problem}")
        self._steps = steps
        steps.begin(self._name, pauses=self._pauses, is_cursor=self._is_cursor)
        return None if inside_run.get() is steps else steps.suspension()


class _Call:
    """Surrounds the function of `run`."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps

    def __enter__(self) -> None:
        self._token = inside_run.set(self._steps)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        inside_run.reset(self._token)
        if error is None:
            # A function that was told to stop may have returned before its work was done.
            self._steps.check_lease()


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


def _find_or_release(steps: Steps, name: str) -> Any:
    if (value := steps.find(name, "value")) is MISSING:
        steps.release_if_stopping()
    return value


def _save_cursor(steps: Steps, name: str, value: object) -> None:
    steps.find(name, "value")
    steps.save(name, _encode(name, JSON, value))
    if inside_run.get() is not steps:
        steps.release_if_stopping()


def _load(steps: Steps, name: str, default: object) -> Any:
    check_name(name)
    return default if (value := steps.find(name, "value")) is MISSING else value


def _encode(name: str, converter: Converter, value: object) -> object:
    if mistake := find_mistake(value):
        if asyncio.iscoroutine(value):
            value.close()
        raise TypeError(f"the step {name!r}: {mistake}")
    try:
        return converter.encode(value)
    except (ValueError, OverflowError, RecursionError) as error:
        # A retry would only repeat the step's effects.
        raise Reject(f"the value of {name!r} cannot be saved: {error}") from None


def _delay_ms(name: str, duration: Duration) -> int:
    """`Postpone` checks the range."""
    return milliseconds(name, Postpone(duration).delay)


def _enqueuer_of(task: object, steps: Steps) -> Enqueuer[..., Any]:
    if hasattr(task, "get_backend"):
        if not hasattr(backend := task.get_backend(), "_enqueuer") or not isinstance(steps, AttemptSteps):
            raise TypeError("a Django task can be a child only with MortarMQ's backend, and under a worker or `drain`")
        task = backend._enqueuer(task)

    if not isinstance(task, Enqueuer):
        raise TypeError(f"a child needs a task, or `task.options(...)` without a connection, not {type(task).__name__}")
    if "idempotency_key" in task._options:
        raise TypeError(f"{task.name}: a step gives its children their idempotency_key")
    return task


def _listed(jobs: Job[Any] | Iterable[Job[Any]]) -> list[Job[Any]]:
    listed = [jobs] if isinstance(jobs, Job) else list(jobs)
    if not all(isinstance(job, Job) for job in listed):
        raise TypeError("wait takes a Job or a list of them; for an id, pass `app.job(id)`")
    return _within_limit(listed)


def _within_limit(items: list[T]) -> list[T]:
    if len(items) > BATCH_MAX:
        raise Reject(f"{len(items)} jobs exceed a step's limit of {BATCH_MAX}; let each child start a part of them")
    return items


def _conclude(jobs: object, results: Sequence[object], return_exceptions: bool) -> object:
    if not return_exceptions and (error := next((it for it in results if isinstance(it, Exception)), None)):
        raise error
    return results[0] if isinstance(jobs, Job) else results
