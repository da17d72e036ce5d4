"""Measures for how long an event loop has been blocked."""

import asyncio
import time

_HEARTBEAT = 0.25


class Heartbeat:
    """Notices when handlers block an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._beat()

    def record_progress(self) -> None:
        self._progress_at = time.monotonic()

    def blocked_for(self) -> float:
        """Seconds since the event loop was last seen to make progress."""
        return time.monotonic() - self._progress_at

    def stop(self) -> None:
        """Call it on the loop's thread."""
        self._timer.cancel()

    def _beat(self) -> None:
        self.record_progress()
        self._timer = self._loop.call_later(_HEARTBEAT, self._beat)
