"""Turns a function that takes a connection into a handler or a task, whatever the database."""

import functools
import inspect
import json
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Concatenate, NamedTuple, Protocol, overload
from uuid import UUID

from .._handlers.checks import DECLARE_TASK, MAY_SKIP, SetupError, check_callable
from .._signatures import annotated_signature_of
from ..errors import Reject
from ..message import Delivery, handled
from . import key_text

if TYPE_CHECKING:
    from ..tasks._definition import Definition


type BusinessKey = Callable[..., str | int | UUID]
"""Gets the arguments of the function, without the connection."""


class Decorator[Db](Protocol):
    @overload
    def __call__(self, function: Callable[[Delivery, Db], object], /) -> Callable[[Delivery], None]: ...

    @overload
    def __call__[**P, R](self, function: Callable[Concatenate[Db, P], R], /) -> Callable[P, R | None]: ...

    @overload
    def __call__[*Arguments, R](
        self, function: Callable[[*Arguments, Db], R], /
    ) -> Callable[[*Arguments], R | None]: ...


class AsyncDecorator[Db](Protocol):
    @overload
    def __call__(
        self, function: Callable[[Delivery, Db], Awaitable[object]], /
    ) -> Callable[[Delivery], Awaitable[None]]: ...

    @overload
    def __call__[**P, R](
        self, function: Callable[Concatenate[Db, P], Awaitable[R]], /
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...

    @overload
    def __call__[*Arguments, R](
        self, function: Callable[[*Arguments, Db], Awaitable[R]], /
    ) -> Callable[[*Arguments], Coroutine[Any, Any, R | None]]: ...


class Call(NamedTuple):
    """One call of an idempotent function, which lacks only its connection."""

    message: Delivery
    record: tuple[str, str]
    """The row of `_mortarmq_handled` that stands for the call."""
    apply: Callable[[Any], Any]
    task: Definition | None = None
    """Is `None` for a handler, which has no result, and whose repeats may differ."""
    digest: str = ""
    """Identifies the arguments of a task."""

    def outcome(self, result: object) -> tuple[str, str | None, str, str]:
        """The parameters of `STORE_OUTCOME`."""
        assert self.task is not None
        text = None
        # Such a result does not fail its job, so it must not undo the effect.
        with suppress(TypeError):
            text = json.dumps(self.task.codec.encode_result(result))
        return self.digest, text, *self.record

    def replay(self, row: tuple[str | None, str | None] | None) -> object:
        """Returns the result of the call that has recorded the key, given the row from `READ_OUTCOME`."""
        assert self.task is not None
        text = first_result(self.task.name, self.record, self.digest, row)
        return None if text is None else self.task.codec.decode_result(json.loads(text))


class IdempotentFunction:
    """A handler of `(message, db)`, until `App.task` declares it as a task with a parameter named `db`."""

    def __init__(self, function: Callable[..., Any], key: BusinessKey, scope: str | None) -> None:
        self._function = function
        self._key = key
        self._scope = scope
        self._task: Definition | None = None
        self._signature = _declared_signature(function)
        others = [it for it in self._signature.parameters.values() if it.name != "db"]
        self._signature_without_db = self._signature.replace(parameters=others)
        self._has_db = "db" in self._signature.parameters

        if not self._has_db:
            check_callable("the decorated function", function, "message", "db")
        if not self._has_db or len(others) == 1:
            check_callable("key", key, others[0].name if self._has_db else "message")

    def bind(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        if self._task is None:
            return self._bind_message(*args, **kwargs)

        # A task is called with keywords, and `key` may name its parameters differently.
        bound = self._signature_without_db.bind(*args, **kwargs)
        digest = self._task.digest(dict(zip(bound.signature.parameters, args, strict=False), **kwargs))
        bound.apply_defaults()
        assert self._scope is not None
        record = self._scope, key_text(self._key(*bound.args, **bound.kwargs))

        message = handled.get()
        job = message if isinstance(message, Delivery) else Delivery(b"{}")
        return Call(job, record, functools.partial(self._apply, bound), self._task, digest)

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

        # Only a message shows which scope its handler's keys have had.
        if self._scope is None:
            raise SetupError(scope_problem(f"{message.topic}/{message.group}"))
        return Call(message, (self._scope, key_text(self._key(message))), functools.partial(self._function, message))

    def _apply(self, bound: inspect.BoundArguments, db: object) -> Any:
        call = self._signature.bind_partial()
        call.arguments.update(bound.arguments, db=db)
        return self._function(*call.args, **call.kwargs)

    def _declare_task(self, task: Definition) -> None:
        name = task.name
        parameters = self._signature_without_db.parameters.values()
        if not self._has_db or any(it.annotation in (Delivery, "Delivery") for it in parameters):
            rule = "an idempotent task takes its own arguments and a connection named `db`, but no message"
            raise TypeError(f"{name}: {rule}, as in `def charge(payment: str, db)`")

        if all(it.kind is it.POSITIONAL_OR_KEYWORD for it in parameters):
            check_callable(f"{name}: key", self._key, *(it.name for it in parameters))
        if self._scope is None:
            raise TypeError(f"{name}: {scope_problem(f'{name}/default')}")
        self._task = self._task or task


def first_result(
    name: str, record: tuple[str, str], digest: str, row: tuple[str | None, str | None] | None
) -> str | None:
    """The JSON in a row from `READ_OUTCOME`. It answers only a call with the same arguments."""
    first_digest, text = row or (None, None)
    if first_digest not in (None, digest):
        problem = f"the key {record[1]!r} has already taken effect with other arguments"
        raise Reject(f"{name}: {problem}; use another key, or remove arguments that vary, such as times")
    return text


def scope_problem(former: str) -> str:
    return f'idempotent needs a scope that never changes; to keep any keys that are recorded, write `scope="{former}"`'


def check_key(key: object) -> None:
    if not callable(key):
        raise TypeError(f"key must be a function of the message or of the task's arguments, not {type(key).__name__}")


def _declared_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Is empty if the function does not declare one."""
    try:
        return annotated_signature_of(function)
    except TypeError, ValueError:
        return inspect.Signature()
