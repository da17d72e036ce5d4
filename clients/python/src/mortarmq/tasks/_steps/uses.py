"""Reads from a function's code what it does to its variables. This runs once for each function."""

import dis
import linecache
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import NamedTuple

_STORES = {"STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR"}
_MUTATORS = {
    *("append", "appendleft", "extend", "insert", "add", "update", "setdefault"),
    *("pop", "popleft", "popitem", "remove", "discard", "clear", "sort", "reverse"),
}
_TAKERS = {"next", "anext", "islice", "readline"}


class Uses(NamedTuple):
    """The sets have only the variables that other code reads too. Any other is private, like a cache."""

    assigned: frozenset[str]
    """Its captured variables that it assigns, or whose attributes or items it assigns."""
    mutated: frozenset[str]
    """Those on which it calls a method such as `append`, or whose elements it may assign to in a loop."""
    takes_items: bool
    """Whether it advances some iterator."""


@lru_cache(maxsize=4096)
def uses_of(function: CodeType) -> Uses:
    assigned, mutated = set[str](), set[str]()
    for code in _with_inner(function):
        instructions = list(dis.get_instructions(code))
        # A target such as `totals[key]` or `state.rows.append` begins at the same column as its variable.
        stores = {_start_of(it) for it in instructions if it.opname in _STORES}
        calls = {_start_of(it) for it in instructions if it.opname == "LOAD_ATTR" and it.argval in _MUTATORS}
        for it, following in pairwise(instructions):
            is_read = it.opname == "LOAD_DEREF"
            if it.opname == "STORE_DEREF" or (is_read and _start_of(it) in stores):
                assigned.add(it.argval)
            elif is_read and (_start_of(it) in calls or (stores and following.opname == "GET_ITER")):
                mutated.add(it.argval)

    shared = _read_beside(function) if (assigned | mutated) & {*function.co_freevars} else frozenset()
    takes_items = any(_TAKERS.intersection(it.co_names) for it in _with_inner(function))
    return Uses(shared & assigned, shared & mutated, takes_items)


def _read_beside(function: CodeType) -> frozenset[str]:
    """The variables that the other code of its outermost function reads. Only the source leads to that function."""
    try:
        module = compile("".join(linecache.getlines(function.co_filename)), "", "exec", dont_inherit=True)
    except SyntaxError:
        # A deploy may be replacing the file.
        return frozenset()

    outermost = function.co_qualname.partition(".<locals>")[0]
    outer = [it for it in _with_inner(module) if it.co_qualname == outermost]
    others = [code for it in outer for code in _with_inner(it, without=function)]
    return frozenset(it.argval for code in others for it in dis.get_instructions(code) if it.opname == "LOAD_DEREF")


def _with_inner(code: CodeType, without: CodeType | None = None) -> Iterator[CodeType]:
    if code != without:
        yield code
        for it in code.co_consts:
            if isinstance(it, CodeType):
                yield from _with_inner(it, without)


def _start_of(instruction: dis.Instruction) -> object:
    return instruction.positions and (instruction.positions.lineno, instruction.positions.col_offset)
