"""The settings that a caller passes as keyword arguments."""

from collections.abc import Mapping
from datetime import timedelta

from .._durations import milliseconds


def encode_settings(settings: Mapping[str, object]) -> dict[str, object]:
    encoded = dict(settings)
    for name, value in settings.items():
        if isinstance(value, timedelta):
            if not name.endswith("_ms"):
                raise TypeError(f"{name} cannot be a timedelta: only names that end in `_ms` are durations")
            encoded[name] = milliseconds(name, value)
    return encoded
