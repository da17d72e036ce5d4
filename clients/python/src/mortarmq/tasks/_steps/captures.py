"""The variables of a run that a function captures. A resume creates them again, and so loses their changes."""

import inspect
import sys
import sysconfig
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import lru_cache, partial
from io import BytesIO, IOBase, StringIO
from types import (
    BuiltinMethodType,
    CellType,
    FunctionType,
    LazyImportType,
    MemberDescriptorType,
    MethodType,
    SimpleNamespace,
)
from typing import Any, NamedTuple

from .saved import MISSING

_CONTAINERS = {list, tuple, set, dict, frozendict, deque, bytearray, Counter, OrderedDict, defaultdict}
_LIBRARIES = ("site-packages", "dist-packages", sysconfig.get_path("stdlib"), __file__.rpartition("tasks")[0])
"""An object of a library may be a client or a logger, which changes itself."""
_ITEMS_MAX = 100_000
"""The number of items that are compared for one variable. Of further containers, only the sizes are."""
_ITEMS_PER_ROUND = 100
"""A variable with more items is compared after the first and last rounds of a run, and only after some others."""


class Variable(NamedTuple):
    name: str
    cell: CellType

    @property
    def value(self) -> Any:
        try:
            return self.cell.cell_contents
        except ValueError:
            return MISSING


class Captures:
    """Leaves out what outlasts the run: the variables of modules, and those that the task's own functions capture."""

    def __init__(self, task_functions: Iterable[object]) -> None:
        self._lasting: dict[int, object] = {}
        """Cells and values, by `id`. Keeping them prevents the reuse of an id."""
        self._modules: set[int] = set()
        self._lazy_imports: list[tuple[dict[str, object], str]] = []
        """The variables of modules that had no value yet, each with its namespace."""
        followed: set[int] = set()
        for function in task_functions:
            for variable in self._walk(function, followed, is_of_task=True):
                self._lasting |= {id(variable.cell): variable.cell, id(variable.value): variable.value}

    def variables_of(self, function: object) -> list[Variable]:
        """Includes the arguments of a `partial`, and the variables of the local functions that it captures."""
        self._lasting |= {id(it): it for it in [variables.get(name) for variables, name in self._lazy_imports]}
        return [it for it in self._walk(function, set(), is_of_task=False) if not self.is_lasting(it)]

    def is_lasting(self, variable: Variable) -> bool:
        return id(variable.cell) in self._lasting

    def is_lasting_value(self, value: object) -> bool:
        return id(value) in self._lasting

    def contents_of(self, value: object, items_max: int = _ITEMS_MAX) -> list[tuple[Any, int, list[object] | None]]:
        """Each container of the run in a value, with its size, and its items while there are few."""
        contents: list[tuple[Any, int, list[object] | None]] = []
        values: list[Any] = [value]
        seen: set[int] = set()
        for it in values:
            kind: type = type(it)
            if _is_container(kind) and id(it) not in self._lasting and id(it) not in seen:
                seen.add(id(it))
                items = _items_of(it) if len(values) + _size_of(it) <= items_max else None
                contents.append((it, _size_of(it), items))
                values += items or ()
        return contents

    def is_iterator_of_run(self, value: object) -> bool:
        """Includes whatever else advances unseen: a file that is not appended to, a cursor with rows, and a hash."""
        kind = type(value)
        if id(value) in self._lasting or kind in (StringIO, BytesIO):
            return False
        if issubclass(kind, IOBase):
            return "a" not in str(getattr(value, "mode", "")) and value not in (sys.stdout, sys.stderr)
        if hasattr(kind, "fetchone"):
            return getattr(value, "description", ()) is not None
        return issubclass(kind, Iterator | AsyncIterator) or hasattr(kind, "hexdigest")

    def _walk(self, function: object, followed: set[int], *, is_of_task: bool) -> Iterator[Variable]:
        if id(function) in followed or (id(function) in self._lasting and not is_of_task):
            return
        followed.add(id(function))

        variables: list[Variable] = []
        if isinstance(function, MethodType | BuiltinMethodType) and not inspect.ismodule(function.__self__):
            variables = [Variable("self", CellType(function.__self__))]
        if type(function) is MethodType:
            yield from self._walk(function.__func__, followed, is_of_task=is_of_task)
        elif type(function) is partial:
            variables = _arguments_of(function)
            yield from self._walk(function.func, followed, is_of_task=is_of_task)
        elif type(function) is FunctionType:
            self._add_module(function.__globals__)
            # A decorator's wrapper of a module's function has the name of that function.
            if "<locals>" in function.__qualname__ or is_of_task:
                variables = list(map(Variable, function.__code__.co_freevars, function.__closure__ or (), strict=True))
                variables += _defaults_of(function)
            # A function that a factory has made for a module captures that factory's variables.
            for used in map(function.__globals__.get, function.__code__.co_names if is_of_task else ()):
                if type(used) is FunctionType and used.__closure__:
                    yield from self._walk(used, followed, is_of_task=True)

        for variable in variables:
            yield variable
            yield from self._walk(variable.value, followed, is_of_task=is_of_task)

    def _add_module(self, variables: dict[str, object]) -> None:
        if id(variables) not in self._modules:
            self._modules.add(id(variables))
            items = list(variables.items())
            self._lasting |= {id(it): it for _, it in items}
            self._lazy_imports += [(variables, name) for name, it in items if type(it) is LazyImportType]


class Snapshot:
    """The variables that a function captures, as they are now. Many rounds take no longer if they are large."""

    def __init__(self, captures: Captures, function: object) -> None:
        self._variables = []
        for variable in captures.variables_of(function):
            contents = captures.contents_of(variable.value)
            interval = 1 + sum(len(items) for _, _, items in contents if items) // _ITEMS_PER_ROUND
            is_iterator = captures.is_iterator_of_run(variable.value)
            self._variables.append((variable, variable.value, is_iterator, contents, interval))
        self._rounds = -1

    def find_change(self, *, is_last: bool) -> str | None:
        """The name of a variable that has another value or other contents. No iterator shows if it has advanced."""
        self._rounds += 1
        for variable, value, is_iterator, contents, interval in self._variables:
            if is_iterator or not is_same(variable.value, value):
                return variable.name
            for container, size, items in contents if is_last or self._rounds % interval == 0 else ():
                if _size_of(container) != size:
                    return variable.name
                if items and not all(map(is_same, _items_of(container), items, strict=False)):
                    return variable.name
        return None


def is_data(value: object) -> bool:
    """Any other object may be a client, whose `add` or `update` sends a request."""
    return type(value) in _CONTAINERS or type(value) is SimpleNamespace or is_dataclass(type(value))


def is_own_file(path: str) -> bool:
    return not any(it in path for it in _LIBRARIES)


def attributes_of(value: object) -> dict[str, object]:
    """The public ones, if the value is of the application's own classes."""
    kind: type = type(value)
    if kind in _CONTAINERS or not _is_container(kind):
        return {}
    slots = {name: getattr(value, name, None) for name in _slots_of(kind)}
    return {name: it for name, it in (slots | getattr(value, "__dict__", {})).items() if not name.startswith("_")}


@lru_cache
def _is_container(kind: type) -> bool:
    """Includes the application's own classes."""
    file = getattr(sys.modules.get(kind.__module__), "__file__", None)
    is_own = file is not None and is_own_file(file) and not issubclass(kind, type | Enum)
    return is_own or kind in _CONTAINERS or kind in (SimpleNamespace, StringIO, BytesIO)


def _arguments_of(call: partial[Any]) -> list[Variable]:
    names: tuple[str, ...] = ()
    with suppress(AttributeError):
        code = call.func.__code__
        names = code.co_varnames[int(inspect.ismethod(call.func)) : code.co_argcount]
    positional = {names[index] if index < len(names) else f"args[{index}]": it for index, it in enumerate(call.args)}
    return [Variable(name, CellType(value)) for name, value in (positional | call.keywords).items()]


def _defaults_of(function: FunctionType) -> list[Variable]:
    code = function.__code__
    names = reversed(code.co_varnames[: code.co_argcount])
    defaults = dict(zip(names, reversed(function.__defaults__ or ()), strict=False)) | (function.__kwdefaults__ or {})
    return [Variable(name, CellType(value)) for name, value in defaults.items()]


def _size_of(container: Any) -> int:
    """An object has none, since it may add an attribute to cache a value."""
    if type(container) in (StringIO, BytesIO):
        return 0 if container.closed else int(container.tell())
    return len(container) if type(container) in _CONTAINERS else 0


def _items_of(container: Any) -> list[object]:
    if type(container) not in _CONTAINERS:
        return list(attributes_of(container).values())
    return [*container, *container.values()] if isinstance(container, dict | frozendict) else list(container)


def _slots_of(kind: type) -> list[str]:
    return [name for base in kind.__mro__ for name, it in vars(base).items() if type(it) is MemberDescriptorType]


def is_same(first: object, second: object) -> bool:
    """Python may create a new object for an equal number or text."""
    return first is second or (type(first) is type(second) and type(first) in (int, float, str) and first == second)
