"""Turns a function that takes a connection into a handler or a task, whatever the database."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Concatenate, NamedTuple, ParamSpec, Protocol, TypeVar, TypeVarTuple, overload
from uuid import UUID

from .._consumer.handler import DECLARE_TASK, MAY_SKIP, check_callable
from ..message import Delivery, handled
from . import key_text

P = ParamSpec("P")
R = TypeVar("R")
Arguments = TypeVarTuple("Arguments")
Db = TypeVar("Db", covariant=True)

BusinessKey = Callable[..., str | int | UUID]
"""Gets the arguments of the function, without the connection."""


class Decorator(Protocol[Db]):
    @overload
    def __call__(self, function: Callable[[Delivery, Db], object], /) -> Callable[[Delivery], None]: ...

    @overload
    def __call__(self, function: Callable[Concatenate[Db, P], R], /) -> Callable[P, R | None]: ...

    @overload
    def __call__(self, function: Callable[[*Arguments, Db], R], /) -> Callable[[*Arguments], R | None]: ...


class AsyncDecorator(Protocol[Db]):
    @overload
    def __call__(
        self, function: Callable[[Delivery, Db], Awaitable[object]], /
    ) -> Callable[[Delivery], Awaitable[None]]: ...

    @overload
    def __call__(
        self, function: Callable[Concatenate[Db, P], Awaitable[R]], /
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...

    @overload
    def __call__(
        self, function: Callable[[*Arguments, Db], Awaitable[R]], /
    ) -> Callable[[*Arguments], Coroutine[Any, Any, R | None]]: ...


class Call(NamedTuple):
    """One call of an idempotent function, which lacks only its connection."""

    message: Delivery
    record: tuple[str, str]
    """The row of `_mortarmq_handled` that stands for the call."""
    apply: Callable[[Any], Any]
    keeps_result: bool
    """A task returns the result of its function, and a handler returns `None`."""


class IdempotentFunction:
    """A handler of `(message, db)`, until `App.task` declares it as a task with a parameter named `db`."""

    def __init__(self, function: Callable[..., Any], key: BusinessKey, scope: str | None) -> None:
        self._function = function
        self._key = key
        self._scope = scope
        self._task_name: str | None = None
        self._signature = _signature_of(function)
        others = [it for it in self._signature.parameters.values() if it.name != "db"]
        self._signature_without_db = self._signature.replace(parameters=others)
        self._has_db = "db" in self._signature.parameters

        if not self._has_db:
            check_callable("the decorated function", function, "message", "db")
        if not self._has_db or len(others) == 1:
            check_callable("key", key, others[0].name if self._has_db else "message")

    def bind(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        if self._task_name is None:
            return self._bind_message(*args, **kwargs)

        # A task is called with keywords, and `key` may name its parameters differently.
        bound = self._signature_without_db.bind(*args, **kwargs)
        bound.apply_defaults()
        record = self._record(f"{self._task_name}/default", self._key(*bound.args, **bound.kwargs))

        message = handled.get()
        job = message if isinstance(message, Delivery) else Delivery(b"{}")
        return Call(job, record, functools.partial(self._apply, bound), keeps_result=True)

    def describe(self, wrapper: Callable[..., Any]) -> Callable[..., Any]:
        """Gives the wrapper the function's name, and its signature without `db`."""
        if self._has_db:
            functools.update_wrapper(wrapper, self._function)
            vars(wrapper)["__signature__"] = self._signature_without_db
        vars(wrapper).update({MAY_SKIP: True, DECLARE_TASK: self._declare_task})
        return wrapper

    def _bind_message(self, message: Delivery, *others: object) -> Call:
        if others or not hasattr(message, "topic"):
            raise TypeError("an idempotent function takes one message, unless `@app.task` is above it")

        record = self._record(f"{message.topic}/{message.group}", self._key(message))
        return Call(message, record, functools.partial(self._function, message), keeps_result=False)

    def _record(self, default_scope: str, key: object) -> tuple[str, str]:
        return default_scope if self._scope is None else self._scope, key_text(key)

    def _apply(self, bound: inspect.BoundArguments, db: object) -> Any:
        call = self._signature.bind_partial()
        call.arguments.update(bound.arguments, db=db)
        return self._function(*call.args, **call.kwargs)

    def _declare_task(self, name: str) -> None:
        parameters = self._signature_without_db.parameters.values()
        if not self._has_db or any(it.annotation in (Delivery, "Delivery") for it in parameters):
            rule = "an idempotent task takes its own arguments and a connection named `db`, but no message"
            raise TypeError(f"{name}: {rule}, as in `def charge(payment: str, db)`")

        if all(it.kind is it.POSITIONAL_OR_KEYWORD for it in parameters):
            check_callable(f"{name}: key", self._key, *(it.name for it in parameters))
        self._task_name = self._task_name or name


def check_key(key: object) -> None:
    if not callable(key):
        raise TypeError(f"key must be a function of the message or of the task's arguments, not {type(key).__name__}")


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Is empty if the function does not declare one."""
    try:
        return inspect.signature(function)
    except (TypeError, ValueError):
        return inspect.Signature()
