"""Durations, which callers give as seconds or as a `timedelta`."""

import math
from datetime import timedelta

Duration = float | timedelta

_TIMESTAMP_MIN = 10**9
"""As a timestamp, this is in 2001. As a number of seconds, it is 31 years."""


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
    if not isinstance(duration, timedelta) and _TIMESTAMP_MIN <= seconds(name, duration) < math.inf:
        raise ValueError(f"{name}={duration} looks like a timestamp; pass the seconds from now, `when - time.time()`")
    return duration
