"""Middleware, which surrounds the attempts of jobs, and can provide values to their functions."""

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import FrozenInstanceError, dataclass, field
from typing import TYPE_CHECKING, Any, cast

from .._handlers.checks import check_callable
from .._signatures import signature_of


@dataclass(frozen=True, slots=True)
class RunningJob:
    """The attempt that a middleware surrounds."""

    task: str
    """The name of its task."""
    id: str
    attempt: int
    is_last_attempt: bool
    """Whether the job is dead if this attempt fails. Like `attempt`, it starts again when a step succeeds."""
    arguments: Mapping[str, Any]
    """The arguments by name, as the JSON that was sent. Empty if the message is not a JSON object."""
    tags: list[str] = field(default_factory=list)


def provide[T](middleware: Callable[[RunningJob], Iterator[T] | AsyncIterator[T]]) -> T:
    """As the default of a parameter, passes it the value that a middleware yields.

        def charge(order: int, db: Session = provide(session)) -> None: ...

    The parameter is no argument of the job, and a direct call must pass it. If `App.middleware` has not registered the
    generator function, it surrounds only the tasks and `on_dead` handlers that ask for it.
    """
    return cast(T, Middleware(middleware))


class Middleware:
    """A generator function of a `RunningJob` that yields once, as for `contextlib`."""

    def __init__(self, function: Callable[[RunningJob], Any]) -> None:
        self.function = function
        self.name = name_of(function)
        self.is_async = inspect.isasyncgenfunction(function)

        if not self.is_async and not inspect.isgeneratorfunction(function):
            raise TypeError(f"the middleware {self.name} must be a function that yields, without `@contextmanager`")
        check_callable(f"the middleware {self.name}", function, "job")
        self._open: Callable[[RunningJob], Any] = (
            asynccontextmanager(function) if self.is_async else contextmanager(function)
        )

    def __repr__(self) -> str:
        return f"provide({self.name})"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            remedy = "pass its function itself to `step.run`, or pass a value"
            raise AttributeError(f"a default from `provide` was not filled in, so it has no {name}; {remedy}")

    def enter(self, stack: ExitStack | AsyncExitStack, job: RunningJob) -> object:
        """Runs the function up to its `yield`, and returns that value. The rest runs when `stack` ends."""
        manager = self._open(job)

        def leave(*exception: Any) -> bool:
            with _Correction(self.name, exception[1]):
                return bool(manager.__exit__(*exception))
            return False

        with _Correction(self.name, None):
            value = manager.__enter__()
        stack.push(leave)
        return value

    async def enter_async(self, stack: AsyncExitStack, job: RunningJob) -> object:
        if not self.is_async:
            return self.enter(stack, job)
        manager = self._open(job)

        async def leave(*exception: Any) -> bool:
            with _Correction(self.name, exception[1]):
                return bool(await manager.__aexit__(*exception))
            return False

        with _Correction(self.name, None):
            value = await manager.__aenter__()
        stack.push_async_exit(leave)
        return value


@dataclass(slots=True)
class _Correction:
    """Surrounds a step of a middleware, and corrects the errors that `contextlib` itself raises."""

    name: str
    thrown: BaseException | None
    """The exception that the step passes to the middleware."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        # The texts of `contextlib` name neither the function nor a remedy.
        if type(error) is RuntimeError and str(error) == "generator didn't yield":
            error.args = (f"the middleware {self.name} did not yield; to skip a job, raise Reject or Postpone",)
        elif type(error) is RuntimeError and str(error).startswith("generator didn't stop"):
            error.args = (f"the middleware {self.name} yielded twice; to retry a job, let its exception pass",)

        # It assigns to an exception that passes through, and the refusal of a frozen dataclass must not replace that.
        if isinstance(error, FrozenInstanceError) and "__traceback__" in str(error):
            return self.thrown is not None and error.__context__ is self.thrown
        return False


def provided_parameters(function: Callable[..., object]) -> dict[str, Middleware]:
    """The parameters whose default is from `provide`. Raises `TypeError` for one that the function cannot get."""
    parameters = signature_of(function).parameters.values()
    provided = {it.name: it.default for it in parameters if isinstance(it.default, Middleware)}

    for middleware in provided.values():
        if middleware.is_async and not inspect.iscoroutinefunction(function):
            raise TypeError(f"{name_of(function)} must be `async` to use the async middleware {middleware.name}")
    return provided


def name_of(function: object) -> str:
    return getattr(function, "__name__", repr(function))
