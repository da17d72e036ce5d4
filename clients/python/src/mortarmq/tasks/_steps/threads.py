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
from collections.abc import Callable, Mapping
from concurrent import futures
from contextvars import Context
from traceback import walk_stack
from types import CodeType, FrameType
from typing import TYPE_CHECKING
from weakref import WeakSet

from .branches import Branch, own_branch, take_loop_turns

if TYPE_CHECKING:
    from .open_step import OpenStep

_LOOK_INTERVAL = 0.001
_LOOKS_MAX = 250
"""Limits a wait. Unlike time, looks are not used up while the process is stalled."""
_RACING = {id(it.__code__) for it in (futures.wait, futures.as_completed, futures.ThreadPoolExecutor.submit)}
"""By `id`, because the hash of code takes long."""
_STARTING = {id(threading.Thread.start.__code__)}
_CALLS_MAX = 5
"""As many calls as lie between `submit` and the wait for its new thread."""
_THREADING = {it.__module__ for it in (threading.Thread, futures.Future, futures.ThreadPoolExecutor)}

_job_threads: WeakSet[threading.Thread] = WeakSet()
"""The threads on which the functions of tasks run."""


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
        if isinstance(branch, threading.Thread):
            self._known.add(branch)
        if isinstance(own := own_branch.get(), threading.Thread):
            self._known.add(own)
            _job_threads.add(own)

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
        known = {it.ident or 0 for it in self._outside_steps()}
        # All threads are read at the same moment, so none can wake another in between.
        frames = sys._current_frames()
        del frames[threading.get_ident()]
        if [ident for ident in known if ident in frames and not self._is_waiting(frames[ident], frames)]:
            return False

        # A thread that has called no step itself may race those of a pool.
        racing = (it for ident, it in frames.items() if ident not in known and _is_inside(it, _RACING))
        return all(self._is_waiting(it, frames) or _is_of_other_job(it) for it in racing)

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


def _is_of_other_job(frame: FrameType) -> bool:
    """With many jobs in a process, one of them is always busy. In doubt, a thread belongs to the caller's job."""
    for outer, _ in walk_stack(frame):
        if outer.f_code.co_name != "run" or outer.f_globals.get("__name__") not in _THREADING:
            continue
        variables = outer.f_locals
        if isinstance(owner := variables.get("self"), threading.Thread) and owner in _job_threads:
            return True
        # The `run` of a context is the function of a pool's call, or the target of a thread.
        function = variables.get("fn") or getattr(owner, "_target", None)
        if isinstance(context := getattr(getattr(function, "func", function), "__self__", None), Context):
            return context.get(own_branch) is not own_branch.get()
    return False


def _is_unwoken(frame: FrameType, frames: Mapping[int, FrameType]) -> bool:
    match frame.f_code.co_qualname:
        case "_worker":
            return True
        case "Thread.join":
            return getattr(frame.f_locals.get("self"), "ident", None) in {*frames, threading.get_ident()}
        case "Condition.wait" if not _is_inside(frame, _STARTING):
            variables = frame.f_locals
            return variables.get("waiter") in tuple(getattr(variables.get("self"), "_waiters", ()))
    return False


def _is_inside(frame: FrameType | None, code_ids: set[int]) -> bool:
    """Each look calls this for every thread of the process, so it is a plain loop."""
    for _ in range(_CALLS_MAX):
        if frame is None or id(frame.f_code) in code_ids:
            return frame is not None
        frame = frame.f_back
    return False
