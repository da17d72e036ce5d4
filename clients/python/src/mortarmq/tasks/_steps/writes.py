"""Notices a step that has written to a variable of the run. A resume skips the step's function, and so lacks that.

Only a write in the code of a local function counts. A method or a helper often changes an object in ways that no
later code depends on, as when a client keeps its token.
"""

import dis
from functools import lru_cache
from itertools import chain, count
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any

from ...errors import Reject
from .captures import Variable, is_same
from .cursors import digest_of_scalar
from .saved import with_extra

if TYPE_CHECKING:
    from .base import Steps

_STORES = {"STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR"}
_MUTATORS = {
    *("append", "appendleft", "extend", "insert", "add", "update", "setdefault", "write"),
    *("pop", "popleft", "popitem", "remove", "discard", "clear", "sort", "reverse"),
}
_ITEMS_MAX = 1000
"""The number of items that are compared for one variable. Of further containers, only the sizes are."""


class Writes:
    """Create it before the step's function is called."""

    def __init__(self, steps: Steps, function: object) -> None:
        self._steps = steps
        self._variables = [it for it in _written_by(function) if not steps.captures.is_lasting(it)]
        self._before = list(map(self._slots_of, self._variables))

    def add_to(self, record: dict[str, Any]) -> dict[str, Any]:
        """Follows the step's function. It notes the first slot that has changed, with a digest of its old value."""
        for variable, before in zip(self._variables, self._before, strict=True):
            for index, old, new in zip(count(), before, self._slots_of(variable), strict=False):
                if not is_same(old, new):
                    return with_extra(record, wrote=[variable.name, index, digest_of_scalar(old)])
        return record

    def check_replay(self, step: str, saved: dict[str, Any]) -> None:
        """A run may have the change anyway, as from a database, or because another branch has made it."""
        if "wrote" not in saved:
            return
        name, index, digest = saved["wrote"]
        slots = [old for it in self._variables if it.name == name for old in self._slots_of(it)[index : index + 1]]
        if digest in map(digest_of_scalar, slots):
            problem = f"the step {step!r} has changed {name!r}, which this resume lacks"
            raise Reject(f"{problem}; return the new value from the step, and assign it outside")

    def _slots_of(self, variable: Variable) -> list[object]:
        """Its value, and the size and the items of each container in that."""
        contents = self._steps.captures.contents_of(variable.value, _ITEMS_MAX)
        return [variable.value, *chain.from_iterable((size, *(items or ())) for _, size, items in contents)]


def _written_by(root: object) -> list[Variable]:
    """Includes the writes of the local functions that it captures."""
    written: list[Variable] = []
    functions = [root]
    for it in functions:
        if type(it) is FunctionType and it.__closure__ and "<locals>" in it.__qualname__:
            variables = list(map(Variable, it.__code__.co_freevars, it.__closure__, strict=True))
            names = _written_names(it.__code__)
            written += [variable for variable in variables if variable.name in names]
            functions += {used for variable in variables if type(used := variable.value) is FunctionType} - {*functions}
    return written


@lru_cache(maxsize=4096)
def _written_names(code: CodeType) -> frozenset[str]:
    """A target such as `totals[key]` or `state.rows.append` begins at the same column as its variable."""
    instructions = list(dis.get_instructions(code))
    targets = {
        _start_of(it)
        for it in instructions
        if it.opname in _STORES or (it.opname == "LOAD_ATTR" and it.argval in _MUTATORS)
    }
    names = {
        it.argval
        for it in instructions
        if it.opname == "STORE_DEREF" or (it.opname == "LOAD_DEREF" and _start_of(it) in targets)
    }
    return frozenset(names).union(*(_written_names(it) for it in code.co_consts if isinstance(it, CodeType)))


def _start_of(instruction: dis.Instruction) -> object:
    return instruction.positions and (instruction.positions.lineno, instruction.positions.col_offset)
