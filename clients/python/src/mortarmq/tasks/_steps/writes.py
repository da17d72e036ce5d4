"""Notices a step that has changed a variable of the run. A resume skips the step's function, and so lacks that.

A change counts only if other code can miss it. Many are private, as when a client keeps its token.
"""

from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from io import IOBase
from itertools import chain, count
from types import FunctionType
from typing import Any, NamedTuple

from ...errors import Reject
from .captures import Captures, Variable, attributes_of, is_data, is_same
from .cursors import digest_of
from .reads import Reads
from .saved import with_extra
from .uses import uses_of

_ITEMS_MAX = 1000
"""The number of items that are compared for one variable. Of further containers, only the sizes are."""
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})


class _Place(NamedTuple):
    """A variable, or a public attribute of one."""

    name: str
    read: Callable[[], Any]
    is_read_later: Callable[[], bool] | None = None
    """`None` if the step's own code changes it, and other code is known to read it."""


class Writes:
    """Create it just before the step's function is called, or would be."""

    def __init__(self, captures: Captures, reads: Reads, call: partial[Any]) -> None:
        self._captures = captures
        self._places = list(_places_of(captures, reads, call))
        self._before = [self._slots_of(it.read()) for it in self._places]

    @staticmethod
    def are_possible(call: partial[Any]) -> bool:
        """Spares a step whose inputs are only scalars the search."""
        function = call.func
        if type(function) is not FunctionType or function.__defaults__ or function.__kwdefaults__:
            return True
        captured = [Variable("", cell).value for cell in function.__closure__ or ()]
        if not _SCALARS.issuperset(map(type, (*call.args, *call.keywords.values(), *captured))):
            return True
        return bool(captured and uses_of(function.__code__).assigned)

    def add_to(self, record: dict[str, Any]) -> dict[str, Any]:
        """Follows the step's function. It notes an iterator, or a changed slot with a digest of its old value."""
        for place, before in zip(self._places, self._before, strict=True):
            if (change := self._find_change(before, value := place.read())) is None:
                continue
            # A resume gets a change from a step that returns the variable.
            if place.is_read_later() if place.is_read_later else not _is_equal(value, record.get("value")):
                return with_extra(record, wrote=[place.name, *change])
        return record

    def check_replay(self, step: str, wrote: list[Any]) -> None:
        name, *change = wrote
        if not (found := [slots for it, slots in zip(self._places, self._before, strict=True) if it.name == name]):
            return
        if not change:
            problem = f"the step {step!r} has advanced {name!r}, which this resume would repeat"
            raise Reject(f"{problem}; take the items outside the step")

        # A run may have the change anyway, as from a database, or because another branch has made it.
        index, digest = change
        if digest in (digest_of(old) for slots in found for old in slots[index : index + 1]):
            problem = f"the step {step!r} has changed {name!r}, which this resume lacks"
            raise Reject(f"{problem}; let the step return a value, and make the change outside it")

    def _find_change(self, before: list[object], value: object) -> list[object] | None:
        # Only a file shows whether it has advanced.
        if _is_iterator(value) and _position_of(value) is None and self._captures.is_iterator_of_run(value):
            return []
        for index, old, new in zip(count(), before, self._slots_of(value), strict=False):
            if not is_same(old, new) and (digest := digest_of(old)) != digest_of(new):
                return [index, digest]
        return None

    def _slots_of(self, value: object) -> list[object]:
        """It has the value, and the position of a file or the size and the items of each container in it."""
        if isinstance(value, IOBase) and self._captures.is_iterator_of_run(value):
            return [value, _position_of(value)]
        contents = self._captures.contents_of(value, _ITEMS_MAX)
        return [value, *chain.from_iterable((size, *(items or ())) for _, size, items in contents)]


def _places_of(captures: Captures, reads: Reads, call: partial[Any]) -> Iterator[_Place]:
    """First the variables that a local function itself changes, and then all that a function could be handed."""
    own = [it for it in _changed_by_own_code(call) if not captures.is_lasting(it)]
    yield from (_Place(it.name, partial(getattr, it, "value")) for it in own)

    names = getattr(getattr(call.func, "__code__", None), "co_names", (getattr(call.func, "__name__", ""),))
    for it in captures.variables_of(call):
        value = it.value
        if type(value) in _SCALARS or captures.is_lasting_value(value) or any(it.name == other.name for other in own):
            continue

        is_read = partial(reads.has, it.name, value)
        if _is_temporary_file(value):
            yield _Place(it.name, partial(getattr, value, "file"), partial(is_read, None))
        elif _may_advance(value, names) or _is_record(value):
            yield _Place(it.name, partial(getattr, it, "value"), partial(is_read, None))
        else:
            for name in attributes_of(value):
                yield _Place(f"{it.name}.{name}", partial(getattr, value, name, None), partial(is_read, name))


def _changed_by_own_code(call: partial[Any]) -> Iterator[Variable]:
    for function, variables in _local_functions(call):
        uses = uses_of(function.__code__)
        for it in variables:
            is_written = it.name in uses.assigned or (it.name in uses.mutated and is_data(it.value))
            if is_written or (uses.takes_items and _may_advance(it.value, ())):
                yield it


def _may_advance(value: object, names: Container[str]) -> bool:
    """`names` are those in the step's code. A database cursor is usually reused for a new query."""
    if not _is_iterator(value):
        return False
    if hasattr(type(value), "execute"):
        return "fetchmany" in names and "execute" not in names
    return "seek" not in names


def _local_functions(call: partial[Any]) -> Iterator[tuple[FunctionType, list[Variable]]]:
    """Those that it calls or passes, as to `asyncio.to_thread`, and those that they capture."""
    functions = [it for it in (call.func, *call.args) if type(it) is FunctionType]
    for it in functions:
        if it.__closure__ and "<locals>" in it.__qualname__:
            variables = list(map(Variable, it.__code__.co_freevars, it.__closure__, strict=True))
            yield it, variables
            functions += {used for variable in variables if type(used := variable.value) is FunctionType} - {*functions}


def _is_record(value: object) -> bool:
    """A container or a model of pydantic. A dataclass with public methods may be a client."""
    kind = type(value)
    if is_dataclass(kind):
        members = (it for base in kind.__mro__ for it in vars(base).items())
        return not any(type(it) is FunctionType and name[0] != "_" for name, it in members)
    return is_data(value) or hasattr(kind, "model_dump")


def _is_temporary_file(value: object) -> bool:
    return type(value).__module__ == "tempfile" and hasattr(value, "file")


def _is_equal(value: object, saved: object) -> bool:
    # Comparing an item can fail, as with an array of NumPy.
    with suppress(Exception):
        return type(value) in (dict, list) and value == saved
    return False


def _is_iterator(value: object) -> bool:
    """Includes a hash."""
    return any(hasattr(type(value), it) for it in ("__next__", "__anext__", "hexdigest"))


def _position_of(value: object) -> int | None:
    # A text file has none once it was iterated, and neither has a pipe or a closed file.
    with suppress(OSError, ValueError):
        return value.tell() if isinstance(value, IOBase) else None
    return None
