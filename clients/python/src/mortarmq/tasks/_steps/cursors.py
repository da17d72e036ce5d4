"""Notices a step that is replayed for another position of a cursor, as in a loop that gives each page the same name.

No run of such a loop uses the name twice if each page ends in a sleep. A step that merely follows `load` is replayed
in the same way, so a refusal also needs an input that differs.
"""

import hashlib
import json
from collections.abc import Mapping
from datetime import date
from decimal import Decimal
from enum import Enum
from itertools import islice
from typing import Any, TypedDict, cast
from uuid import UUID

from ...errors import Reject
from .saved import MISSING, with_extra

_SCALARS = (type(None), int, float, str, bytes, date, Decimal, UUID, Enum)
_ITEMS_MAX = 10
_DEPTH_MAX = 3
_CURSORS_MAX = 4
"""A step saves the digests of only the latest cursors."""


class Digests(TypedDict):
    """What a step was called with, by name. A deploy can add or remove names, so only those of both runs count."""

    cursors: dict[str, str]
    inputs: dict[str, str]


class Cursors:
    def __init__(self) -> None:
        self.unsaved: dict[str, str] = {}
        """The digest of each cursor that this run has loaded, and has not saved since."""
        self._loaded: set[str] = set()

    def load(self, name: str, saved: Any) -> None:
        if name not in self._loaded:
            self._loaded.add(name)
            self.unsaved[name] = _digest(json.dumps(None if saved is MISSING else saved["value"], sort_keys=True))

    def digests_of(self, values: Mapping[str, object]) -> Digests:
        inputs = {name: _digest(text) for name, value in values.items() if (text := _outline(value))}
        return {"cursors": dict(list(self.unsaved.items())[-_CURSORS_MAX:]), "inputs": inputs}

    def add_to(self, record: dict[str, Any], digests: Digests | None) -> dict[str, Any]:
        """Follows the step's function, which may have moved a cursor itself to mark its own progress."""
        if not digests or not digests["inputs"]:
            return record
        cursors = {name: it for name, it in digests["cursors"].items() if name in self.unsaved}
        return with_extra(record, digests={"cursors": cursors, "inputs": digests["inputs"]}) if cursors else record


def check_replay(name: str, saved: Digests, current: Digests) -> None:
    cursor = _find_difference(saved["cursors"], current["cursors"])
    variable = _find_difference(saved["inputs"], current["inputs"])
    if cursor and variable:
        problem = f"the step {name!r} was saved for other values of the cursor {cursor!r} and of its input {variable!r}"
        raise Reject(f"{problem}; put the cursor in its name, or move the step before `load`")


def digest_of(value: object) -> str:
    return _digest(_outline(value))


def _outline(value: object, depth: int = 0) -> str:
    """The text of a scalar, or of the start of a container. It is empty for any other object, whose text may vary."""
    if issubclass(type(value), _SCALARS):
        return repr(value)
    if type(value) is dict or type(value) is frozendict:
        value = list(islice(value.values(), _ITEMS_MAX))
    if type(value) not in (list, tuple) or depth == _DEPTH_MAX:
        return ""
    return str([_outline(it, depth + 1) for it in islice(cast(list[object], value), _ITEMS_MAX)])


def _find_difference(saved: dict[str, str], current: dict[str, str]) -> str | None:
    return next((name for name, digest in saved.items() if current.get(name, digest) != digest), None)


def _digest(text: str) -> str:
    """It is short, so that it cannot identify an input that is a secret."""
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:6]
