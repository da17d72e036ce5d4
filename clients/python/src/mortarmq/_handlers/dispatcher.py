"""The decisions in which a plain worker differs from a task worker inside a program."""

import math

from .._dispatcher.local import LocalDispatcher
from .._dispatcher.protocol import ACK, Start
from .._dispatcher.state import Attempt, RunnerState


class HandlerDispatcher(LocalDispatcher):
    """Its runner calls `start` inside the monitor, so a job can be released until then, and needs no deadline.

    One turn of an event loop runs every ready handler, and many short ones can together outlast any such deadline.
    """

    _stuck_hint = _exhausted_hint = ""
    caught_up_to = math.inf
    """The timeouts count only up to this time, except that of a handler which blocks the event loop."""

    def start(self, attempt: Attempt, now: float) -> bool:
        """Begins the timeout of a job, unless it must not run."""
        if now >= attempt.lease_ends_at:
            self.stop_job(attempt, "lost lease", now)
        if attempt.settlement or attempt.stop_cause:
            return False
        attempt.started_at = self.dispatched_at = now
        return True

    def ack(self, attempt: Attempt) -> None:
        """A shortcut for `Finished`, which costs as much as all the rest of a short handler's work."""
        self._finish(attempt, ACK)

    def _send(self, runner: RunnerState, batch: list[Attempt], now: float) -> None:
        self.dispatched_at = now
        runner.command(Start([(attempt.number, attempt.message) for attempt in batch], math.inf))

    def _is_unsent(self, attempt: Attempt) -> bool:
        return attempt.started_at is None

    def _outlasts_hang(self, attempt: Attempt) -> bool:
        return attempt.stop_cause == "timeout"

    def _check_progress(self, runner: RunnerState, now: float) -> None:
        """A handler that another has held up gets time to catch up, so its timeout is always its own fault."""

    def _check_duration(self, attempt: Attempt, duration: float, now: float) -> None:
        lag = 0 if attempt is self.runner.loop_holder else max(now - self.caught_up_to, 0)
        super()._check_duration(attempt, duration - lag, now)
