"""Finds the asyncio timers around a step, which a suspension would discard.

asyncio has no interface for that. What this does not recognize counts as no timer.
"""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import MethodType
from typing import Any, NamedTuple

from .branches import own_branch, waiters_of


class _Waiter(NamedTuple):
    future: "asyncio.Future[Any]"
    group: asyncio.TaskGroup | None = None
    """Is set if the future is a task that waits at the end of this group's block, where it may not be yet."""


async def seconds_to_timeout(task: "asyncio.Task[Any]") -> float:
    """The time until a timer makes the function stop waiting for this task. It is infinite without one.

    Call it in another task, because a running one does not show what it awaits.
    """
    found = [_Waiter(task)]
    for future, _ in found:
        if future is not own_branch.get():
            found += {it for it in _dependents(future) if it not in found and not it.future.done()}

    deadlines = [when for it, group in found if isinstance(it, asyncio.Task) for when in _deadlines(it, group)]
    return min(deadlines, default=float("inf")) - task.get_loop().time()


def _dependents(future: "asyncio.Future[Any]") -> Iterator[_Waiter]:
    """The tasks that await it, and the futures through which `gather`, `shield`, `wait` and `wait_for` do."""
    for callback in waiters_of(future):
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, asyncio.Task):
            yield _Waiter(owner)
        elif isinstance(owner, asyncio.TaskGroup):
            if parent := getattr(owner, "_parent_task", None):
                yield _Waiter(parent, owner)
        elif isinstance(callback, partial):
            if _is_from_asyncio(callback.func):
                yield from map(_Waiter, filter(asyncio.isfuture, callback.args))
        elif _is_from_asyncio(callback):
            for cell in getattr(callback, "__closure__", None) or ():
                # A cell can be empty.
                with suppress(ValueError):
                    if asyncio.isfuture(cell.cell_contents):
                        yield _Waiter(cell.cell_contents)


def _deadlines(task: "asyncio.Task[Any]", group: asyncio.TaskGroup | None) -> list[float]:
    """The task's timers, or those around its `group`.

    A middleware is a generator beside these coroutines, so its timer is not found, and limits each run.
    """
    deadlines: list[float] = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        handle: Any = frame.f_locals.get("timeout_handle") if frame.f_globals is vars(asyncio.tasks) else None
        if hasattr(handle, "when"):
            deadlines.append(handle.when())

        for manager in _managers(coroutine):
            if group is not None and manager is group:
                return deadlines
            is_active = type(manager) is asyncio.Timeout and getattr(manager, "_timeout_handler", None)
            if is_active and getattr(manager, "_task", None) is task:
                deadlines.append(manager.when())
        coroutine = coroutine.cr_await
    return deadlines if group is None else []


def _managers(coroutine: object) -> list[Any]:
    """The objects in a coroutine's frame. They include the managers of its open blocks, the outermost first."""
    # An open `async with` keeps its manager, or a method of that, on the stack, which follows the variables.
    objects = [it.__self__ if type(it) is MethodType else it for it in gc.get_referents(coroutine)]
    return list({id(it): it for it in reversed(objects)}.values())[::-1]


def _is_from_asyncio(function: object) -> bool:
    return getattr(function, "__module__", None) == asyncio.tasks.__name__
