"""Finds the asyncio timers around a step, which a suspension would discard.

asyncio has no interface for that. What this does not recognize, such as a `TaskGroup`, counts as no timer.
"""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import MethodType
from typing import Any

from .branches import own_branch, waiters_of


async def seconds_to_timeout(task: "asyncio.Task[Any]") -> float:
    """The time until a timer makes the function stop waiting for this task. It is infinite without one.

    Call it in another task, because a running one does not show what it awaits.
    """
    found: list[asyncio.Future[Any]] = [task]
    for future in found:
        if future is not own_branch.get():
            found += {it for it in _dependents(future) if it not in found and not it.done()}

    deadlines = [when for it in found if isinstance(it, asyncio.Task) for when in _deadlines(it)]
    return min(deadlines, default=float("inf")) - task.get_loop().time()


def _dependents(future: "asyncio.Future[Any]") -> Iterator["asyncio.Future[Any]"]:
    """The tasks that await it, and the futures through which `gather`, `shield`, `wait` and `wait_for` do."""
    for callback in waiters_of(future):
        if isinstance(task := getattr(callback, "__self__", None), asyncio.Task):
            yield task
        elif isinstance(callback, partial):
            if _is_from_asyncio(callback.func):
                yield from filter(asyncio.isfuture, callback.args)
        elif _is_from_asyncio(callback):
            for cell in getattr(callback, "__closure__", None) or ():
                # A cell can be empty.
                with suppress(ValueError):
                    if asyncio.isfuture(cell.cell_contents):
                        yield cell.cell_contents


def _deadlines(task: "asyncio.Task[Any]") -> Iterator[float]:
    """A middleware is a generator beside these coroutines, so its timer is not found, and limits each run."""
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        handle: Any = frame.f_locals.get("timeout_handle") if frame.f_globals is vars(asyncio.tasks) else None
        if hasattr(handle, "when"):
            yield handle.when()
        # An open `async with` keeps its manager, or a method of that, on the stack of the coroutine.
        for it in gc.get_referents(coroutine):
            manager: Any = it.__self__ if type(it) is MethodType else it
            is_active = type(manager) is asyncio.Timeout and getattr(manager, "_timeout_handler", None)
            if is_active and getattr(manager, "_task", None) is task:
                yield manager.when()
        coroutine = coroutine.cr_await


def _is_from_asyncio(function: object) -> bool:
    return getattr(function, "__module__", None) == asyncio.tasks.__name__
