"""Durations, which callers give as seconds or as a `timedelta`."""

import math
from datetime import timedelta

Duration = float | timedelta


def seconds(name: str, duration: Duration) -> float:
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if not hasattr(duration, "__float__"):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    return float(duration)


def milliseconds(name: str, duration: Duration) -> int:
    """Rounds up, because 0 often means "no limit"."""
    value = seconds(name, duration) * 1000
    if not math.isfinite(value):
        raise ValueError(f"{name} must be finite, not {duration}")
    return math.ceil(round(value, 6))
