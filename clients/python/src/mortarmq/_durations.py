"""Durations, which callers give as seconds or as a `timedelta`."""

import math
from datetime import timedelta

Duration = float | timedelta

_YEAR_MS = 365 * 86_400_000
_TIMESTAMP_MIN_MS = 10**12
"""As a timestamp, this is in 2001. As a delay, it is 31 years."""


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


def warning_for_delay(delay_ms: float) -> str | None:
    if not _TIMESTAMP_MIN_MS <= delay_ms < math.inf:
        return None
    return f"a delay of {int(delay_ms // _YEAR_MS)} years looks like a timestamp; pass the seconds from now"
