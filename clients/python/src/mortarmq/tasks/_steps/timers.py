"""Finds the asyncio timers around a step, which a suspension would discard.

asyncio has no interface for that. What this does not recognize counts as no timer.
"""

import asyncio
import gc
from types import MethodType
from typing import Any

from .branches import waiting_chain


async def seconds_to_timeout(task: asyncio.Task[Any]) -> float:
    """The time until a timer makes the function stop waiting for this task. It is infinite without one.

    Call it in another task, because a running one does not show what it awaits.
    """
    return first_deadline(task) - task.get_loop().time()


def first_deadline(task: asyncio.Task[Any]) -> float:
    """When that is, on the clock of the event loop. In the task itself, it finds only the timers of other tasks."""
    deadlines = [
        when for it, group in waiting_chain(task) if isinstance(it, asyncio.Task) for when in _deadlines(it, group)
    ]
    return min(deadlines, default=float("inf"))


def _deadlines(task: asyncio.Task[Any], group: asyncio.TaskGroup | None) -> list[float]:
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
