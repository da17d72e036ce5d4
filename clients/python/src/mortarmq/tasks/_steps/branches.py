"""Tells the code that has gone past a step's error from the branches that merely run beside it.

A branch is an asyncio task or a thread. In doubt, a step has gone past the error: that can end a job that a retry would
have repaired, while the opposite mistake could run a step after its compensation.
"""

import asyncio
import dis
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Any, NamedTuple

type Branch = asyncio.Task[Any] | threading.Thread

_LEAVES_WITH_BLOCK = dis.opmap["WITH_EXCEPT_START"]
_LOOP_TURNS = 8
"""A result reaches the caller of `gather`, `wait` or `wait_for` in two turns of the event loop, and these may nest."""

own_branch: ContextVar[Branch | None] = ContextVar("mortarmq_own_branch", default=None)
"""The branch of the task's function itself."""
_origins: ContextVar[tuple[Origin, ...]] = ContextVar("mortarmq_origins", default=())
"""The failures in this branch, and in those that have started it. A pool's thread has a context for each call."""


class Waiter(NamedTuple):
    future: asyncio.Future[Any]
    group: asyncio.TaskGroup | None = None
    """Is set if the future is a task that waits at the end of this group's block, where it may not be yet."""


class Origin:
    """Where a step has failed. Create it in that step's branch.

    Args:
        error: `None` for a step that was canceled.
        others: The branches of the steps that are open.
    """

    def __init__(self, error: BaseException | None, others: Iterable[Branch]) -> None:
        self._error = error
        self._others = set(others)
        self._tasks = _tasks_above(branch := current_branch())
        self._waiters = [it for task in self._tasks for it in waiters_of(task)]
        self._frames = _current_frames()
        self._is_passed = False
        self._task = branch if isinstance(branch, asyncio.Task) else None
        self._was_read = False
        if error is not None and self._task is None:
            self._watch_future()
        _origins.set((*(it for it in _origins.get() if not it._is_passed), self))

    def is_passed_here(self) -> bool:
        """Whether a step that the caller begins goes past the failure."""
        branch = current_branch()
        if not self._is_passed and self._lies_unread():
            return False
        if self._is_passed or branch is own_branch.get() or self in _origins.get() or not self._is_sibling(branch):
            self._is_passed = True
            self._frames = set()
        return self._is_passed

    def _watch_future(self) -> None:
        """A pool's future has no sign that its error was read, unless `result` has raised it."""
        items = (it.f_locals.get("self") for it in self._frames if _is_of_pool(it))
        if future := next((it.future for it in items if it is not None and hasattr(it, "future")), None):
            future.exception = partial(self._read, future)

    def _read(self, future: Future[Any], timeout: float | None = None) -> BaseException | None:
        self._was_read = True
        return Future.exception(future, timeout)

    def _lies_unread(self) -> bool:
        """Whether the error has ended its branch, and no code has taken it from that branch's future."""
        if self._error is None or (trace := self._error.__traceback__) is None:
            return False
        if task := self._task:
            return getattr(task, "_exception", None) is self._error and getattr(task, "_log_traceback", False)
        return not self._was_read and trace.tb_frame in self._frames and _is_of_pool(trace.tb_frame)

    def is_in_ended_pool(self) -> bool:
        """Whether the error lies in a future whose pool has ended. Nothing shows if the function has read it there."""
        trace = self._error.__traceback__ if self._error else None
        if trace is None or not _is_of_pool(trace.tb_frame):
            return False
        owners = (frame.f_locals.get("self") for frame, _ in traceback.walk_stack(trace.tb_frame))
        pools = {_pool_of(it) for it in owners if isinstance(it, threading.Thread)}
        return pools.isdisjoint(map(_pool_of, threading.enumerate()))

    def _is_sibling(self, branch: Branch) -> bool:
        trace = self._error.__traceback__ if self._error else None
        if isinstance(branch, threading.Thread):
            if trace is None:
                return True
            # The error has ended the call of the step, or one that waited for that, and now lies in a future.
            if _is_of_pool(frame := trace.tb_frame):
                return not self.is_in_ended_pool()
            if frame in self._frames:
                return True
            # Another thread has got the error. It has not caught it if it only waits for its pool, in `__exit__`.
            return frame.f_code.co_code[frame.f_lasti] == _LEAVES_WITH_BLOCK

        # The frames of the event loop are below every task, but in no traceback.
        tasks = _tasks_above(branch) - self._tasks
        if not _current_frames().union(*map(_frames_of, tasks)).isdisjoint(it for it, _ in traceback.walk_tb(trace)):
            return False
        # Otherwise its tasks must have split from those of the failure, at a `gather` or the like.
        return branch in self._others or any(it in self._waiters for task in tasks for it in waiters_of(task))


def current_branch() -> Branch:
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or threading.current_thread()


def frames_around() -> set[FrameType]:
    """Those of the calling branch, of the tasks that wait for it, and of the task's function."""
    branch, own = current_branch(), own_branch.get()
    frames = _current_frames().union(*map(_frames_of, _tasks_above(branch)))
    if isinstance(own, asyncio.Task):
        frames.update(_frames_of(own))
    elif own and (top := sys._current_frames().get(own.ident or 0)):
        frames.update(frame for frame, _ in traceback.walk_stack(top))
    return frames


async def take_loop_turns() -> None:
    for _ in range(_LOOP_TURNS):
        await asyncio.sleep(0)


def waiters_of(branch: Branch | asyncio.Future[Any]) -> list[object]:
    """The callbacks for the end of a task. The tasks of one `gather`, `wait` or `TaskGroup` share theirs."""
    return [callback for callback, _ in getattr(branch, "_callbacks", None) or ()]


def waiting_chain(task: asyncio.Task[Any]) -> list[Waiter]:
    """The task, and everything that waits for it, up to the task's function. asyncio has no interface for that."""
    found = [Waiter(task)]
    for future, _ in found:
        if future is not own_branch.get():
            found += {it for it in _dependents(future) if it not in found and not it.future.done()}
    return found


def _dependents(future: asyncio.Future[Any]) -> Iterator[Waiter]:
    """The tasks that await it, and the futures through which `gather`, `shield`, `wait` and `wait_for` do."""
    for callback in waiters_of(future):
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, asyncio.Task):
            yield Waiter(owner)
        elif isinstance(owner, asyncio.TaskGroup):
            if parent := getattr(owner, "_parent_task", None):
                yield Waiter(parent, owner)
        elif isinstance(callback, partial):
            if _is_from_asyncio(callback.func):
                yield from map(Waiter, filter(asyncio.isfuture, callback.args))
        elif _is_from_asyncio(callback):
            for cell in getattr(callback, "__closure__", None) or ():
                # A cell can be empty.
                with suppress(ValueError):
                    if asyncio.isfuture(cell.cell_contents):
                        yield Waiter(cell.cell_contents)


def _is_from_asyncio(function: object) -> bool:
    return getattr(function, "__module__", None) == asyncio.tasks.__name__


def _tasks_above(branch: Branch) -> set[asyncio.Task[Any]]:
    """It includes the branch if that is a task, but not the task's function."""
    chain = waiting_chain(branch) if isinstance(branch, asyncio.Task) else []
    return {it for it, _ in chain if isinstance(it, asyncio.Task) and it is not own_branch.get()}


def _frames_of(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _is_of_pool(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") == ThreadPoolExecutor.__module__


def _pool_of(thread: threading.Thread) -> str:
    """A pool names its threads `PREFIX_NUMBER`."""
    return thread.name.rpartition("_")[0]


def _current_frames() -> set[FrameType]:
    return {frame for frame, _ in traceback.walk_stack(sys._getframe())}
