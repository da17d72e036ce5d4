"""Durations, which callers give as seconds or as a `timedelta`."""

import math
import time
from datetime import timedelta

Duration = float | timedelta

_TIMESTAMP_RANGE = 10 * 365 * 86_400
"""A number of seconds that is this close to the current time is taken for a timestamp."""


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


def from_now(name: str, duration: Duration) -> Duration:
    """Returns a duration that counts from now, and refuses a timestamp. A `timedelta` cannot be one."""
    if not isinstance(duration, timedelta) and abs(seconds(name, duration) - time.time()) < _TIMESTAMP_RANGE:
        raise ValueError(f"{name}={duration} looks like a timestamp; pass the seconds from now, `when - time.time()`")
    return duration
