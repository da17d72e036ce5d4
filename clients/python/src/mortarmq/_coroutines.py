"""Lets blocking code and asyncio share a coroutine."""

from collections.abc import Coroutine
from typing import Any, cast


def complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on this thread. Everything that it awaits must block instead of suspending."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking coroutine has suspended")
