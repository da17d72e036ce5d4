"""Tells a failure of a message from a failure of its handler, which must not cost the message an attempt."""

import asyncio
import concurrent.futures
import functools
import inspect
from collections.abc import Iterable
from contextvars import ContextVar
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType, MethodType

from .._fork import ExitInChild
from .._signatures import signature_of
from ..errors import Postpone, Reject, Retry
from ..message import Delivery, Outgoing, Publish

_FUNCTIONS = (FunctionType, MethodType, functools.partial)
_UNFINISHED = (CoroutineType, GeneratorType, AsyncGeneratorType, map, *_FUNCTIONS)
_FUTURES = (asyncio.Future, concurrent.futures.Future)
OUTAGE_PAUSE = 1.0
"""A released message returns at once, so the worker holds it this long while the database is unavailable."""
_OUTAGE_NOTE = "The database was unavailable, so the idempotent function did not run."
MAY_SKIP = "_mortarmq_may_skip"
"""An attribute of an idempotent wrapper, which may return `None` whatever the annotation of its function says."""
DECLARE_TASK = "_mortarmq_declare_task"
"""An attribute of a wrapper: a function that `App.task` calls with the task's `Definition`, and that may refuse it."""

is_in_idempotent_call: ContextVar[bool] = ContextVar("mortarmq_idempotent", default=False)


class SetupError(RuntimeError):
    """Stops the worker, because every message would fail alike."""


class HandlerCall(ExitInChild):
    """Surrounds one call of a handler."""

    def __init__(self, message: Delivery) -> None:
        self._message = message

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        super().__exit__(kind, error, trace)
        if self._message._exceeded_timeout:
            self._message.check_lease()
        if error is None:
            check_not_postponed(self._message)


class IdempotentCall(ExitInChild):
    """Surrounds one call of an idempotent function."""

    def __enter__(self) -> None:
        super().__enter__()
        self._token = is_in_idempotent_call.set(True)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        super().__exit__(kind, error, trace)
        is_in_idempotent_call.reset(self._token)


def check_not_postponed(message: Delivery) -> None:
    """A broad `except` in a handler must not turn `Delivery.postpone` into an ack."""
    if message._postponed_for is not None:
        raise Postpone(message._postponed_for)


def mark_outage(error: BaseException) -> None:
    """Makes the worker release the message. The error keeps its type, for callers that catch it."""
    error.add_note(_OUTAGE_NOTE)


def is_outage(error: BaseException) -> bool:
    return _OUTAGE_NOTE in getattr(error, "__notes__", ())


def check_callable(name: str, function: object, *parameters: str) -> None:
    """Fails at once where every call would fail, and so dead-letter the whole backlog."""
    rule = f"{name} must be a function of ({', '.join(parameters)})"
    if not callable(function):
        raise TypeError(f"{rule}, not {type(function).__name__}")

    # Other callables, and decorators that supply arguments, may declare a signature that is not their own.
    has_own_signature = not hasattr(function, "__signature__") or hasattr(function, MAY_SKIP)
    if isinstance(function, _FUNCTIONS) and has_own_signature:
        try:
            signature_of(function, follow_wrapped=False).bind(*parameters)
        except TypeError as error:
            raise TypeError(f"{rule}: {error}") from None
        except ValueError:
            return


def find_mistake(result: object) -> TypeError | None:
    """An error if a handler's result shows that it did not mean a plain ack.

    Its cause is set if the result reports a failure of this message only, which is no reason to stop a worker.
    """
    if result is None or isinstance(result, Publish):
        return None
    if issubclass(kind := result if isinstance(result, type) else type(result), BaseException):
        mistake = TypeError(f"the handler returned {result!r} instead of raising it")
        if isinstance(result, BaseException) and not issubclass(kind, Postpone | Reject | Retry):
            mistake.__cause__ = result
        return mistake

    if isinstance(result, _UNFINISHED):
        return TypeError(f"the handler returned {result!r} instead of doing its work")

    for item in _items(result):
        if isinstance(item, Publish | Outgoing):
            return TypeError("the handler's output would be lost; return one Publish(topic, messages)")
        if inspect.iscoroutine(item) and inspect.getcoroutinestate(item) == inspect.CORO_CREATED:
            return TypeError(f"the handler returned {item!r} instead of doing its work")
        if isinstance(item, _FUTURES) and not item.done():
            return TypeError("the handler returned a pending future instead of doing its work; wait for its result")
    return None


def _items(result: object) -> Iterable[object]:
    if isinstance(result, dict | frozendict):
        return [*result, *result.values()]
    return result if isinstance(result, list | tuple | set) else [result]
