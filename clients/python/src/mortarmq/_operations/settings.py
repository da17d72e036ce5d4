"""The settings that a caller passes as keyword arguments."""

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from .._durations import milliseconds
from ..errors import ConflictError
from ..message import log

# A topic does not list these unless it has them.
_OPTIONAL = (
    "schema",
    "parent",
    "max_ready",
    "max_ready_bytes",
    "dead_letter_exchange",
    "dead_letter_routing_key",
    "dead_letter_retention_ms",
)
_UNITS = {
    "": 1,
    "ms": 1,
    "s": 1000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "kib": 2**10,
    "mib": 2**20,
    "gib": 2**30,
}


def encode_settings(settings: Mapping[str, object]) -> dict[str, object]:
    encoded = dict(settings)
    for name, value in settings.items():
        if isinstance(value, timedelta):
            if not name.endswith("_ms"):
                raise TypeError(f"{name} cannot be a timedelta: only names that end in `_ms` are durations")
            encoded[name] = milliseconds(name, value)
    return encoded


def check_existing(topic: Mapping[str, Any], wanted: Mapping[str, object]) -> None:
    """Raises if a topic has another preset or priorities, or lacks its order, schema or parent. It logs the rest."""
    actual = {"max_priority": 0, **dict.fromkeys(_OPTIONAL), **topic, **topic.get("settings", {})}

    for name, value in wanted.items():
        if value is None or name not in actual or not _differs(value, actual[name]):
            continue

        difference = "another schema" if name == "schema" else f"{name}={actual[name]!r}, not {value!r}"
        problem = f"the topic {topic['name']} exists with {difference}"
        if name in ("preset", "max_priority"):
            error = ConflictError(problem)
            error.code = "TOPIC_EXISTS_MISMATCH"
            error.remedy = f"It is fixed at creation: omit `{name}`, or use another topic."
            raise error
        if (name, value) == ("order", "key") or (name in ("schema", "parent") and not actual[name]):
            error = ConflictError(problem)
            error.code = "TOPIC_EXISTS_MISMATCH"
            error.remedy = f"Give the existing topic that {name}, or omit `{name}`."
            raise error
        log.warning("%s, and stays as it is", problem)


def _differs(wanted: object, actual: object) -> bool:
    """Only the broker knows every unit, so text in a rare one counts as equal."""
    if isinstance(wanted, str) and isinstance(actual, int):
        match = re.fullmatch(r"(\d+) ?([a-z]*)", wanted.lower())
        return match is not None and match[2] in _UNITS and int(match[1]) * _UNITS[match[2]] != actual
    return wanted != actual
