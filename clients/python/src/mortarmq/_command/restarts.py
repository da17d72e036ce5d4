"""Decides when the supervisor starts a process, after others have failed to start. There is no I/O here.

An app may take something at its import that only one process can have, such as a port for its metrics.
"""

import math
from collections.abc import Sequence

from .._dispatcher.state import RunnerState

FAILURES_MAX = 5
_PAUSE = 1.0
_CONFLICT_PAUSE = 5.0


class Restarts:
    def __init__(self) -> None:
        self.failures = 0
        """In a row."""
        self._paused_until = -math.inf
        self._conflict_until = -math.inf

    def due(self, runners: Sequence[RunnerState], now: float) -> list[RunnerState]:
        """The runners whose processes may start now."""
        if now < self._paused_until:
            return []

        wanted = [runner for runner in runners if not runner.pid]
        has_process = len(wanted) < len(runners)
        if exclusive := next((it for it in runners if it.is_exclusive and it.send is None), None):
            return [] if has_process else [exclusive]
        return [] if has_process and now < self._conflict_until else wanted

    def pause(self, now: float) -> None:
        self._paused_until = now + _PAUSE

    def record_failure(self, now: float) -> None:
        self.failures += 1
        self.pause(now)

    def record_conflict(self, now: float) -> None:
        """A process has failed to start beside one that is going to end, which does not count as a failure."""
        self._conflict_until = now + _CONFLICT_PAUSE
