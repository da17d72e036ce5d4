"""Broker processes and a proxy, for the tests that are written in Python."""

import os
import time
from collections.abc import Callable

# The programs that a test starts stand for those of production, and use the nodes of this package.
os.environ["MORTARMQ_TEST_REAL_BROKER"] = "1"


def until[T](condition: Callable[[], T | None], timeout_s: float = 40, interval_s: float = 0.05) -> T:
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        assert time.monotonic() < deadline, f"the condition is still {value!r} after {timeout_s} s"
        time.sleep(interval_s)
    return value
