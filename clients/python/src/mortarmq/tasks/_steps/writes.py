"""Notices a step that has changed a variable of the run. A resume skips the step's function, and so lacks that.

Only a change in the code of a local function counts. A method or a helper often changes an object in ways that no
later code depends on, as when a client keeps its token.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, count
from types import FunctionType
from typing import TYPE_CHECKING, Any

from ...errors import Reject
from .captures import Variable, is_data, is_same
from .cursors import digest_of
from .saved import with_extra
from .uses import uses_of

if TYPE_CHECKING:
    from .base import Steps

_ITEMS_MAX = 1000
"""The number of items that are compared for one variable. Of further containers, only the sizes are."""


class Writes:
    """Create it before the step's function is called."""

    def __init__(self, steps: Steps, call: partial[Any]) -> None:
        self._steps = steps
        self._written: list[Variable] = []
        self._iterators: list[str] = []
        for function, variables in _local_functions(call):
            uses = uses_of(function.__code__)
            for it in variables:
                is_written = it.name in uses.assigned or (it.name in uses.mutated and is_data(it.value))
                is_advanced = uses.takes_items and _is_iterator(it.value)
                if is_written and not steps.captures.is_lasting(it):
                    self._written.append(it)
                if is_advanced and steps.captures.is_iterator_of_run(it.value):
                    self._iterators.append(it.name)
        self._before = list(map(self._slots_of, self._written))

    def add_to(self, record: dict[str, Any]) -> dict[str, Any]:
        """Follows the step's function. It notes the first slot that has changed, with a digest of its old value."""
        for variable, before in zip(self._written, self._before, strict=True):
            # A resume gets a change from a step that returns the variable.
            if _is_equal(variable.value, record.get("value")):
                continue
            for index, old, new in zip(count(), before, self._slots_of(variable), strict=False):
                if not is_same(old, new) and (digest := digest_of(old)) != digest_of(new):
                    return with_extra(record, wrote=[variable.name, index, digest])
        return record

    def check_replay(self, step: str, saved: dict[str, Any]) -> None:
        if self._iterators:
            problem = f"the step {step!r} has advanced {self._iterators[0]!r}, which this resume would repeat"
            raise Reject(f"{problem}; take the items outside the step")

        if "wrote" in saved:
            # A run may have the change anyway, as from a database, or because another branch has made it.
            name, index, digest = saved["wrote"]
            slots = [old for it in self._written if it.name == name for old in self._slots_of(it)[index : index + 1]]
            if digest in map(digest_of, slots):
                problem = f"the step {step!r} has changed {name!r}, which this resume lacks"
                raise Reject(f"{problem}; let the step return a value, and make the change outside it")

    def _slots_of(self, variable: Variable) -> list[object]:
        """Its value, and the size and the items of each container in that."""
        contents = self._steps.captures.contents_of(variable.value, _ITEMS_MAX)
        return [variable.value, *chain.from_iterable((size, *(items or ())) for _, size, items in contents)]


def _local_functions(call: partial[Any]) -> Iterator[tuple[FunctionType, list[Variable]]]:
    """Those that it calls or passes, as to `asyncio.to_thread`, and those that they capture."""
    functions = [it for it in (call.func, *call.args) if type(it) is FunctionType]
    for it in functions:
        if it.__closure__ and "<locals>" in it.__qualname__:
            variables = list(map(Variable, it.__code__.co_freevars, it.__closure__, strict=True))
            yield it, variables
            functions += {used for variable in variables if type(used := variable.value) is FunctionType} - {*functions}


def _is_equal(value: object, saved: object) -> bool:
    # Comparing an item can fail, as with an array of NumPy.
    with suppress(Exception):
        return type(value) in (dict, list) and value == saved
    return False


def _is_iterator(value: object) -> bool:
    """A database cursor is reused for new queries."""
    kind = type(value)
    return (hasattr(kind, "__next__") or hasattr(kind, "__anext__")) and not hasattr(kind, "execute")
