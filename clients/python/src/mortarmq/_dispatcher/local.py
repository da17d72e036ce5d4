"""A dispatcher whose only runner is in its own process, so that it can neither kill a job nor outlive a crash."""

import math

from .dispatcher import Dispatcher
from .protocol import RELEASE
from .state import BLOCKED_LEASES_MAX, Attempt, RunnerState, list_ids

TICK = 0.05
"""The interval at which time limits are checked."""


class LocalDispatcher(Dispatcher):
    """A suspect runs while no other job does, so that a crash costs no other an attempt.

    Jobs that are stuck or wait for a result do not hold it up, because they may never end before it.
    """

    _stuck_hint = "; only `python -m mortarmq worker` can end such a job"
    _exhausted_hint = ", or use `python -m mortarmq worker`"

    def __init__(self, slots: int, grace: float, prefetch: int = 0, *, leases_ahead: bool = False) -> None:
        super().__init__(slots, grace, prefetch, leases_ahead=leases_ahead)
        self.runner = RunnerState(slots)
        self.runners.append(self.runner)
        self._isolated: list[Attempt] = []
        """The suspects that have started. Some may have ended."""
        self._exhausted_at = math.inf
        """Since when stuck jobs have held every slot."""

    def is_done(self, now: float) -> bool:
        """Whether only stuck jobs are left, which have had the grace period. Their retries can run beside them."""
        is_late = now >= min(self.grace_ends_at, self._exhausted_at + self.grace)
        return all(attempt.is_stuck and is_late for attempt in self.runner.attempts.values())

    def fail_if_exhausted(self, now: float) -> None:
        """Stops the worker when stuck jobs have held every slot for the grace period."""
        stuck = [attempt for attempt in self.runner.attempts.values() if attempt.is_stuck]
        self._exhausted_at = min(self._exhausted_at, now) if len(stuck) >= self._slots else math.inf
        if now >= self._exhausted_at + self.grace and not self.is_stopping:
            problem = f"every slot is held by a job that has not stopped: {list_ids(stuck)}"
            self.stop(now, RuntimeError(f"{problem}; restart the process{self._exhausted_hint}"))

    def tick(self, now: float) -> None:
        # Nothing here can end a hung event loop, so the leases of its jobs are left to expire.
        for attempt in list(self.leases.held) if self.runner.is_loop_blocked else ():
            if attempt.task.is_async and self.runner.loop_blocked_for > BLOCKED_LEASES_MAX * attempt.lease:
                self._release_unsent([attempt])
                if attempt.settlement is None and not self._outlasts_hang(attempt):
                    attempt.is_renewed = False
        super().tick(now)

    def _outlasts_hang(self, attempt: Attempt) -> bool:
        """Whether the job keeps its lease while its event loop hangs."""
        return attempt.task.timeout is not None

    def _wanted(self) -> int:
        return 0 if self._suspects or self._is_isolating() else super()._wanted()

    def _is_isolating(self) -> bool:
        return any(_is_running(it) or it in self._resuming for it in self._isolated)

    def _is_alone(self, suspect: Attempt) -> bool:
        """Whether a crash would end no lease of a job that could have been finished first."""
        others = (it for it in self.leases.held if it is not suspect and it not in self._suspects)
        return not self._requested and all(it.settlement is None and not _is_running(it) for it in others)

    def _may_resume(self, attempt: Attempt, runner: RunnerState) -> bool:
        if not super()._may_resume(attempt, runner):
            return False
        return self._is_alone(attempt) if attempt in self._isolated else not any(map(_is_running, self._isolated))

    def _queue_suspect(self, attempt: Attempt) -> None:
        if self._suspects or self._is_isolating():
            self._finish(attempt, RELEASE)
        else:
            self._suspects.append(attempt)

    def _distribute(self, attempts: list[Attempt], now: float) -> None:
        if not self._suspects and not self._is_isolating():
            super()._distribute(attempts, now)
            return
        for attempt in attempts:
            self._finish(attempt, RELEASE)

    def _start_suspects(self, now: float) -> None:
        if self._is_alone(self._suspects[0]) and self._free_slots > 0:
            suspect = self._suspects.popleft()
            self._isolated = [*(it for it in self._isolated if it.settlement is None), suspect]
            self._assign(suspect, self.runner)
            self._send(self.runner, [suspect], now)

    def _handle_stuck(self, attempt: Attempt, runner: RunnerState, now: float) -> None:
        # A job that is about to die gets its one error when it has stopped.
        is_dying = attempt.stop_cause == "timeout" and attempt.message.get("last_attempt")
        write = attempt.log.warning if is_dying or attempt.stop_cause == "grace" else attempt.log.error
        write(f"has not stopped, and keeps its slot and its lease until it does{self._stuck_hint}")

    def _handle_damage(self, runner: RunnerState, cause: str) -> None:
        """This process cannot be replaced."""


def _is_running(attempt: Attempt) -> bool:
    return attempt.has_slot and not attempt.is_stuck
