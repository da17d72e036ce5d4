"""Tells from the frames around a step whether the code after it reads a value. It runs only after a change."""

import dis
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import takewhile
from types import CodeType
from typing import NamedTuple

from .branches import frames_around
from .captures import Captures, is_own_file


class _Access(NamedTuple):
    is_store: bool
    variable: str
    attributes: tuple[str, ...]
    """Those that follow it, as in `order.customer.name`."""


class Reads:
    """Those of one run."""

    def __init__(self, captures: Captures) -> None:
        self._captures = captures
        self._known: dict[object, bool] = {}
        """By the place of the call, so that a loop over a large list searches it only once."""

    def has(self, name: str, value: object, attribute: str | None) -> bool:
        """An attribute that only methods and helpers read is private, like the token of a client."""
        frames = [it for it in frames_around() if is_own_file(it.f_code.co_filename)]
        key = (name, attribute, frozenset((it.f_code, it.f_lasti) for it in frames))
        if key not in self._known:
            variables = (
                it.f_locals.get(read) for it in frames for read in _read_after(it.f_code, it.f_lasti, attribute)
            )
            self._known[key] = any(it is value or self._holds(it, value) for it in variables)
        return self._known[key]

    def _holds(self, variable: object, value: object) -> bool:
        return any(it is value for it, _, _ in self._captures.contents_of(variable))


@lru_cache(maxsize=4096)
def _read_after(code: CodeType, offset: int, attribute: str | None) -> frozenset[str]:
    """The variables that are read after an instruction, or in the next round of a loop, before they are assigned."""
    instructions = list(dis.get_instructions(code))
    jumps = [it.argval for it in instructions if it.opname == "JUMP_BACKWARD" and it.offset > offset]
    repeated = [it for it in instructions if min(jumps, default=offset) <= it.offset < offset]
    after = list(_accesses([it for it in instructions if it.offset > offset]))

    # A later assignment may be in another branch, so only that of the step's own value hides the reads after it.
    assigned = {it.variable for it in after[:1] if it.is_store}
    again = list(_accesses(repeated))
    renewed = {it.variable for it in again if it.is_store}
    loads = [it for it in (*after, *(it for it in again if it.variable not in renewed)) if not it.is_store]
    if attribute is None:
        return frozenset(it.variable for it in loads if it.attributes[-1:] != ("close",)) - assigned
    return frozenset(it.variable for it in loads if attribute in it.attributes) - assigned


def _accesses(instructions: Sequence[dis.Instruction]) -> Iterator[_Access]:
    """An instruction such as `STORE_FAST_LOAD_FAST` has two."""
    for index, it in enumerate(instructions):
        if it.opcode in dis.haslocal or it.opcode in dis.hasfree:
            following = takewhile(lambda it: it.opname == "LOAD_ATTR", instructions[index + 1 : index + 5])
            attributes = tuple(it.argval for it in following)
            actions = [word for word in it.opname.split("_") if word in ("LOAD", "STORE")]
            names = it.argval if isinstance(it.argval, tuple) else [it.argval]
            for action, name in zip(actions, names, strict=False):
                yield _Access(action == "STORE", name, attributes if name == names[-1] else ())
