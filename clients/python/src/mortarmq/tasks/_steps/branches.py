"""Tells the code that has gone past a step's error from the branches that merely run beside it.

A branch is an asyncio task or a thread. In doubt, a step has gone past the error: that can end a job that a retry would
have repaired, while the opposite mistake could run a step after its compensation.
"""

import asyncio
import dis
import sys
import threading
import traceback
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from types import FrameType
from typing import Any, TypeAlias

Branch: TypeAlias = "asyncio.Task[Any] | threading.Thread"

_LEAVES_WITH_BLOCK = dis.opmap["WITH_EXCEPT_START"]

own_branch: ContextVar["Branch | None"] = ContextVar("mortarmq_own_branch", default=None)
"""The branch of the task's function itself."""
_origins: ContextVar[tuple["Origin", ...]] = ContextVar("mortarmq_origins", default=())
"""The failures in this branch, and in those that have started it. A pool's thread has a context for each call."""


class Origin:
    """Where a step has failed. Create it in that step's branch.

    Args:
        error: `None` for a step that was canceled.
        others: The branches of the steps that are open.
    """

    def __init__(self, error: BaseException | None, others: Iterable[Branch]) -> None:
        self._error = error
        self._others = set(others)
        self._waiters = waiters_of(current_branch())
        self._frames = _current_frames()
        self._is_passed = False
        _origins.set((*(it for it in _origins.get() if not it._is_passed), self))

    def is_passed_here(self) -> bool:
        """Whether a step that the caller begins goes past the failure."""
        branch = current_branch()
        if self._is_passed or branch is own_branch.get() or self in _origins.get() or not self._is_sibling(branch):
            self._is_passed = True
            self._frames = set()
        return self._is_passed

    def _is_sibling(self, branch: Branch) -> bool:
        trace = self._error.__traceback__ if self._error else None
        if isinstance(branch, threading.Thread):
            if trace is None or (frame := trace.tb_frame) in self._frames:
                return True
            # The error has also ended a thread that waited for the step's, and now lies in a future.
            if frame.f_globals.get("__name__") == ThreadPoolExecutor.__module__:
                return True
            # Another thread has got the error. It has not caught it if it only waits for its pool, in `__exit__`.
            return frame.f_code.co_code[frame.f_lasti] == _LEAVES_WITH_BLOCK

        # The frames of the event loop are below every task, but in no traceback.
        if not _current_frames().isdisjoint(frame for frame, _ in traceback.walk_tb(trace)):
            return False
        return branch in self._others or any(it in self._waiters for it in waiters_of(branch))


def current_branch() -> Branch:
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or threading.current_thread()


def waiters_of(branch: "Branch | asyncio.Future[Any]") -> list[object]:
    """The callbacks for the end of a task. The tasks of one `gather`, `wait` or `TaskGroup` share theirs."""
    return [callback for callback, _ in getattr(branch, "_callbacks", None) or ()]


def _current_frames() -> set[FrameType]:
    return {frame for frame, _ in traceback.walk_stack(sys._getframe())}
