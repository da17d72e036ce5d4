"""Tells from the frames around a step whether the code after it reads a value. It runs only after a change."""

import dis
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType, FunctionType

from .branches import frames_around
from .captures import Captures, is_own_file

_UNAFFECTED = ("close", "name")
"""The attributes of a file that do not depend on its position."""


def is_read_later(captures: Captures, value: object, attribute: str | None) -> bool:
    """An attribute that only the object's own methods read is private, like the token of a client."""
    for frame in frames_around():
        code = frame.f_code
        if is_own_file(code.co_filename) and (attribute is None or attribute in _attributes_read_by(frame)):
            for variable in map(frame.f_locals.get, _variables_after(code, frame.f_lasti)):
                if variable is value or any(it is value for it, _, _ in captures.contents_of(variable)):
                    return True
    return False


def _attributes_read_by(frame: FrameType) -> Iterator[str]:
    """Includes those of the module's functions that it calls, and of its own."""
    code = frame.f_code
    called = [it.__code__ for it in map(frame.f_globals.get, code.co_names) if type(it) is FunctionType]
    for it in (code, *called, *code.co_consts):
        if isinstance(it, CodeType):
            yield from it.co_names


@lru_cache(maxsize=4096)
def _variables_after(code: CodeType, offset: int) -> frozenset[str]:
    """Those that are read after an instruction. A loop around it reads them again, unless each round assigns them."""
    pairs = pairwise(dis.get_instructions(code))
    instructions = [it for it, then in pairs if not (then.opname == "LOAD_ATTR" and then.argval in _UNAFFECTED)]
    jumps = [it.argval for it in instructions if it.opname == "JUMP_BACKWARD" and it.offset > offset]
    before = [it for it in instructions if min(jumps, default=offset) <= it.offset < offset]
    after = [it for it in instructions if it.offset > offset]
    return _variables(after, "LOAD") | (_variables(before, "LOAD") - _variables(before, "STORE"))


def _variables(instructions: list[dis.Instruction], action: str) -> frozenset[str]:
    """An instruction such as `STORE_FAST_LOAD_FAST` has two variables."""
    found = set()
    for it in instructions:
        if it.opcode in dis.haslocal or it.opcode in dis.hasfree:
            actions = [word for word in it.opname.split("_") if word in ("LOAD", "STORE")]
            names = it.argval if isinstance(it.argval, tuple) else [it.argval]
            found |= {name for word, name in zip(actions, names, strict=False) if word == action}
    return frozenset(found)
