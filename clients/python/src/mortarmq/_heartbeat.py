"""Measures for how long an event loop has been blocked."""

import asyncio
import itertools
import time

_HEARTBEAT = 0.25
_CATCH_UP_BEATS = 3
"""After a block, handlers get this many heartbeats to read what has arrived."""


class Heartbeat:
    """Notices when handlers block an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._beats: tuple[float, ...] = ()
        self._beat()

    def record_progress(self) -> None:
        self._progress_at = time.monotonic()

    def blocked_for(self) -> float:
        """Seconds since the event loop was last seen to make progress."""
        return time.monotonic() - self._progress_at

    def caught_up_to(self) -> float:
        """The time up to which waiting handlers could read what has arrived. It lags during and after a block."""
        times = (*self._beats, time.monotonic())
        was_blocked = any(later - earlier > 2 * _HEARTBEAT for earlier, later in itertools.pairwise(times))
        return times[0] if was_blocked else times[-1]

    def stop(self) -> None:
        """Call it on the loop's thread."""
        self._timer.cancel()

    def _beat(self) -> None:
        self.record_progress()
        self._beats = (*self._beats[-_CATCH_UP_BEATS:], time.monotonic())
        self._timer = self._loop.call_later(_HEARTBEAT, self._beat)
