"""Middleware, which surrounds the attempts of jobs, and can provide values to their functions."""

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from .._consumer.handler import check_callable

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RunningJob:
    """The attempt that a middleware surrounds."""

    task: str
    """The name of its task."""
    id: str
    attempt: int
    is_last_attempt: bool
    """Whether the job is dead if this attempt fails."""
    arguments: Mapping[str, Any]
    """The arguments by name, as the JSON that was sent. Empty if the message is not a JSON object."""


def provide(middleware: Callable[[RunningJob], Iterator[T] | AsyncIterator[T]]) -> T:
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

    def enter(self, stack: ExitStack | AsyncExitStack, job: RunningJob) -> object:
        """Runs the function up to its `yield`, and returns that value. The rest runs when `stack` ends."""
        try:
            return stack.enter_context(self._open(job))
        except RuntimeError as error:
            self._explain(error)
            raise

    async def enter_async(self, stack: AsyncExitStack, job: RunningJob) -> object:
        if not self.is_async:
            return self.enter(stack, job)

        try:
            return await stack.enter_async_context(self._open(job))
        except RuntimeError as error:
            self._explain(error)
            raise

    def _explain(self, error: RuntimeError) -> None:
        """The text of `contextlib` names neither the function nor a remedy."""
        if error.args == ("generator didn't yield",):
            error.args = (f"the middleware {self.name} did not yield; to skip a job, raise Reject or Postpone",)


def provided_parameters(function: Callable[..., object]) -> dict[str, Middleware]:
    """The parameters whose default is from `provide`. Raises `TypeError` for one that the function cannot get."""
    parameters = inspect.signature(function).parameters.values()
    provided = {it.name: it.default for it in parameters if isinstance(it.default, Middleware)}

    for middleware in provided.values():
        if middleware.is_async and not inspect.iscoroutinefunction(function):
            raise TypeError(f"{name_of(function)} must be `async` to use the async middleware {middleware.name}")
    return provided


def name_of(function: object) -> str:
    return getattr(function, "__name__", repr(function))
