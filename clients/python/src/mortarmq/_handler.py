"""Tells a failure of a message from a failure of its handler, which must not cost the message an attempt."""

import asyncio
import concurrent.futures
import functools
import inspect
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType, MethodType

from .errors import Reject, Retry
from .message import Outgoing, Publish

_FUNCTIONS = (FunctionType, MethodType, functools.partial)
_UNFINISHED = (CoroutineType, GeneratorType, AsyncGeneratorType, asyncio.Future, concurrent.futures.Future, map)
_OUTAGE_NOTE = "The database was unavailable, so the idempotent function did not run."


class InheritedPoolError(RuntimeError):
    """Stops the worker, because every message would fail alike."""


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
    if isinstance(function, _FUNCTIONS) and not hasattr(function, "__signature__"):
        try:
            inspect.signature(function, follow_wrapped=False).bind(*parameters)
        except TypeError as error:
            raise TypeError(f"{rule}: {error}") from None
        except ValueError:
            return


def find_mistake(result: object) -> TypeError | None:
    """An error if a handler's result shows that it did not mean a plain ack."""
    if result is None or isinstance(result, Publish):
        return None
    if isinstance(result, BaseException) or result is Reject or result is Retry:
        return TypeError(f"the handler returned {result!r} instead of raising it")

    for item in result if isinstance(result, list | tuple) else [result]:
        if isinstance(item, Publish | Outgoing):
            return TypeError("the handler's output would be lost; return one Publish(topic, messages)")
        if isinstance(item, _UNFINISHED) or isinstance(result, _FUNCTIONS):
            return TypeError(f"the handler returned {item!r} instead of doing its work")
    return None
