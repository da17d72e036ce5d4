"""Waits until the threads of a run have acted on the results that they have got.

Only then may another result follow. Otherwise a thread that wakes late would find two results in one run, and only one
in the next. Python has no interface for that, so this reads where each thread is.
"""

import asyncio
import math
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent import futures
from itertools import islice
from traceback import walk_stack
from types import CodeType, FrameType
from typing import TYPE_CHECKING

from .branches import Branch, own_branch, take_loop_turns

if TYPE_CHECKING:
    from .open_step import OpenStep

_LOOK_INTERVAL = 0.001
_LOOKS_MAX = 250
"""Limits a wait. Unlike time, looks are not used up while the process is stalled."""
_RACING = {it.__code__ for it in (futures.wait, futures.as_completed, futures.ThreadPoolExecutor.submit)}
_THREADING = {it.__module__ for it in (threading.Thread, futures.Future, futures.ThreadPoolExecutor)}


class Threads:
    def __init__(self, open_steps: set[OpenStep]) -> None:
        self._open = open_steps
        self._known: set[threading.Thread] = set()
        """The function's own thread, and those that have called a step."""
        self._looks: Counter[tuple[CodeType, int]] = Counter()
        """How often a thread was found at each instruction."""
        self._loop_turns: futures.Future[None] | None = None
        self._deadlines: dict[object, float] = {}
        """When each wait with a timeout ends, by its lock. A frame shows only the duration."""

    def add(self, branch: Branch) -> None:
        self._known.update(it for it in (branch, own_branch.get()) if isinstance(it, threading.Thread))

    def has_others(self) -> bool:
        return len(self._known) > (threading.current_thread() in self._known)

    async def let_act(self, step: OpenStep) -> None:
        """Includes the event loop of an async function whose step is on a thread."""
        if self.has_others():
            await _look_until(self._are_idle, step)

        own = own_branch.get()
        # Turns that are still pending show that the function blocks its loop.
        is_free = self._loop_turns is None or self._loop_turns.done()
        if is_free and isinstance(step.branch, threading.Thread) and isinstance(own, asyncio.Task) and not own.done():
            self._loop_turns = asyncio.run_coroutine_threadsafe(take_loop_turns(), own.get_loop())
            await _look_until(self._loop_turns.done, step)

    def first_deadline(self) -> float:
        """When the first thread stops waiting because of a timeout, by `time.monotonic`. It is infinite without one."""
        now = time.monotonic()
        frames = sys._current_frames()
        known = [frames.get(it.ident or 0) for it in self._outside_steps()]
        waits = [it.f_locals for it in known if it and it.f_code is threading.Condition.wait.__code__]
        timeouts = {it.get("waiter"): it["timeout"] for it in waits if it.get("timeout") is not None}
        self._deadlines = {lock: self._deadlines.get(lock, now + timeout) for lock, timeout in timeouts.items()}
        return min(self._deadlines.values(), default=math.inf)

    def _outside_steps(self) -> set[threading.Thread]:
        self._known -= {it for it in self._known.copy() if not it.is_alive()}
        return self._known - {it.branch for it in self._open.copy()}

    def _are_idle(self) -> bool:
        known = {it.ident for it in self._outside_steps()}
        # All threads are read at the same moment, so none can wake another in between.
        frames = sys._current_frames()
        del frames[threading.get_ident()]
        watched = [it for ident, it in frames.items() if ident in known or _is_racing(it)]
        return not [it for it in watched if not self._is_waiting(it, frames)]

    def _is_waiting(self, frame: FrameType, frames: Mapping[int, FrameType]) -> bool:
        if frame.f_globals.get("__name__") in _THREADING:
            return _is_unwoken(frame, frames)

        # Any other call that blocks, as for a lock or a socket, shows only in that threads keep being found there.
        place = (frame.f_code, frame.f_lasti)
        self._looks[place] += 1
        return self._looks[place] >= _LOOKS_MAX


async def _look_until(condition: Callable[[], bool], step: OpenStep) -> None:
    for _ in range(_LOOKS_MAX):
        if step.is_late or step.steps.suspension() or condition():
            return
        await step.sleep(_LOOK_INTERVAL)


def _is_racing(frame: FrameType) -> bool:
    """Finds a thread that has called no step itself, and races those of a pool."""
    return not _RACING.isdisjoint(_innermost_calls(frame))


def _is_unwoken(frame: FrameType, frames: Mapping[int, FrameType]) -> bool:
    match frame.f_code.co_qualname:
        case "_worker":
            return True
        case "Thread.join":
            return getattr(frame.f_locals.get("self"), "ident", None) in {*frames, threading.get_ident()}
        case "Condition.wait" if threading.Thread.start.__code__ not in _innermost_calls(frame):
            variables = frame.f_locals
            return variables.get("waiter") in tuple(getattr(variables.get("self"), "_waiters", ()))
    return False


def _innermost_calls(frame: FrameType) -> Iterator[CodeType]:
    """As many as lie between `submit` and the wait for its new thread."""
    return (it.f_code for it, _ in islice(walk_stack(frame), 5))
