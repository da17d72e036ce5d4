"""Notices a step that a resume skips, because it follows the `save` of its page's cursor.

The first step after a save either ends that page or begins the next, and only a resume shows which. Its name is
therefore saved, unless the run has already made the same call ahead of its first save.
"""

import sys
import traceback
from collections.abc import Container
from typing import TYPE_CHECKING

from ...errors import Reject
from .captures import is_own_file
from .saved import MISSING, Values

if TYPE_CHECKING:
    from .open_step import OpenStep

_NEXT_STEP = "$next"


class Skips:
    """Takes the values of the run, and the names that it has used."""

    def __init__(self, values: Values, names: Container[str]) -> None:
        self._values = values
        self._names = names
        self._next: list[str] | None = None
        """The saved names of a cursor, and of the step that has followed its last save."""
        self._is_read = False
        self._first_calls: set[object] = set()
        """Those of the steps between the first use of a cursor and the first save."""
        self._has_saved = False
        self._cursor: str | None = None
        """The last one that was saved, until a step follows."""
        self.may_end_page = False
        """Whether the page before the last save has ended at its own. Until then, a stop waits for the next step."""
        self.is_unflushed = False

    async def read(self, step: OpenStep) -> None:
        """Precedes each use of a cursor."""
        if not self._is_read:
            saved = await step.read(_NEXT_STEP)
            if not self._is_read:
                self._is_read, self._next = True, None if saved is MISSING else saved

    def save(self, step: OpenStep) -> None:
        self.may_end_page = self._has_saved and self._next is None
        if self._next and self._next[1] in self._names:
            self._put(None)
        if not step.outer:
            self._has_saved, self._cursor = True, step.name

    def begin(self, step: OpenStep, code: object, *, is_new: bool) -> None:
        cursor, self._cursor = self._cursor, None
        if self._is_read and not self._has_saved:
            self._first_calls.add(_call_of(code))
        elif cursor and is_new and _call_of(code) not in self._first_calls:
            self.check()
            self._put([cursor, step.name])
            self.is_unflushed = True

    def check(self) -> None:
        """Refuses the job only once, because a deploy may have removed the step."""
        if self._next and self._next[1] not in self._names:
            cursor, name = self._next
            self._put(None)
            problem = f"the cursor {cursor!r} skips the step {name!r}, which followed its save"
            raise Reject(f"{problem}; save a cursor after the steps of its page. A retry goes on without that step")

    def _put(self, names: list[str] | None) -> None:
        self._next = names
        self._values.put(_NEXT_STEP, names)
        self._values.flushes_at_close = True


def _call_of(code: object) -> object:
    """Identifies a step's function, and the lines that call it."""
    stack = traceback.walk_stack(sys._getframe())
    return code, *((frame.f_code, line) for frame, line in stack if is_own_file(frame.f_code.co_filename))
