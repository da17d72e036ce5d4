"""Decides which processes the command needs, which must end, and which job is at fault. There is no I/O here.

A job is charged an attempt for the end of its process only if it is known to be at fault. Otherwise it is released and
becomes a suspect, which runs alone in a fresh process, where its fault would be known.
"""

import math

from .._dispatcher.dispatcher import Dispatcher
from .._dispatcher.protocol import RELEASE, Settlement
from .._dispatcher.state import BLOCKED_LEASES_MAX, STOP_TIMEOUT, Attempt, RunnerState, list_ids
from ..message import log
from .arguments import Arguments

_BLOCKED_MAX = 10.0
"""A process that is blocked for this long is replaced, if it could otherwise take jobs."""
_RETIRED_PER_PROCESS = 8
_POSTPONE = Settlement("postpone", delay_ms=1000)


class Pool(Dispatcher):
    """A dispatcher with a process for each of its `runners`. The supervisor starts and kills them to match."""

    def __init__(self, arguments: Arguments) -> None:
        slots = arguments.concurrency * arguments.processes
        super().__init__(slots, arguments.grace, leases_ahead=arguments.lease_ahead)
        self._arguments = arguments
        self._orphans: list[Attempt] = []
        """The attempts whose outcome another process must announce, because their own has ended."""

    def add_replacements(self) -> None:
        """Retires the processes that may get no more jobs, and asks for new ones."""
        for runner in self.runners:
            runner.is_retired |= self.is_stopping or runner.jobs_left <= 0

        missing = self._arguments.processes - sum(not runner.is_retired for runner in self.runners)
        for _ in range(0 if self.is_stopping else missing):
            self.runners.append(RunnerState(self._arguments.concurrency, self._arguments.max_jobs or math.inf))

    def begin_serving(self, runner: RunnerState, now: float) -> None:
        """Follows the hello of its process."""
        runner.heard_at = now
        if runner.attempts:
            self._send(runner, list(runner.attempts.values()), now)

    def record_excess_memory(self, runner: RunnerState, problem: str, now: float) -> None:
        runner.exceeded_limit = problem
        log.warning("worker %d %s, and is replaced; its jobs: %s", runner.pid, problem, list_ids(runner.started()))
        self._retire_with_deadline(runner, now)

    def make_exclusive(self, isolated: RunnerState, now: float) -> None:
        """Keeps the suspect of a process that has failed to start, for another try when the others have ended."""
        isolated.pid = 0
        isolated.is_exclusive = True
        for runner in self.runners:
            if runner.pid:
                self._retire_with_deadline(runner, now)

    def must_kill(self, runner: RunnerState, now: float) -> bool:
        """Whether its deadline has passed, or it has only jobs that will not stop."""
        attempts = runner.attempts.values()
        return bool(attempts) and (now >= runner.deadline or all(attempt.is_stuck for attempt in attempts))

    def remove(self, runner: RunnerState, crash: str | None) -> None:
        """Settles the jobs of a process that has ended. `crash` says how, unless the supervisor has killed it."""
        started = runner.started()
        self._orphans += [it for it in [*runner.unconcluded.values(), *started] if it.task.announces]
        while runner.unconcluded:
            attempt = runner.unconcluded.pop(next(iter(runner.unconcluded)))
            if attempt.has_log_record:
                attempt.has_log_record = False
                attempt.log_conclusion()

        # The signal that stops the worker may have ended this process too.
        cause = (None if self.is_stopping else crash) or runner.exceeded_limit
        charges = {attempt: nack for attempt in started if (nack := _charge(attempt, runner, cause))}
        # Only a blocked event loop shows which job holds it.
        is_culprit_unknown = bool(cause) or runner.is_blocked or (runner.is_loop_blocked and not charges)

        for attempt, nack in charges.items():
            attempt.log.failure(nack, str(nack.reason))
        released = [attempt for attempt in started if attempt not in charges]
        suspects = [attempt for attempt in released if is_culprit_unknown or attempt.stop_cause == "timeout"]
        if released:
            remark = "; each will run alone, to find the one at fault" if suspects and not self.is_stopping else ""
            log.warning("worker %d: released its jobs %s%s", runner.pid, list_ids(released), remark)

        for attempt in [*charges, *suspects]:
            self._suspect(attempt)
        for attempt in list(runner.attempts.values()):
            self._finish(attempt, charges.get(attempt, RELEASE))
        self.runners.remove(runner)

    def tick(self, now: float) -> None:
        super().tick(now)
        for runner in self.runners:
            if (runner.is_blocked or runner.is_loop_blocked) and runner.deadline == math.inf:
                self._check_block(runner, now)
        self._announce_orphans()

    def _announce_orphans(self) -> None:
        if runner := next((it for it in self.runners if it.send and not it.is_retired and not it.is_blocked), None):
            for attempt in [it for it in self._orphans if it.conclusion]:
                self._orphans.remove(attempt)
                runner.conclude(attempt)

    def _check_block(self, runner: RunnerState, now: float) -> None:
        """A job without a timeout may block its process for any time, but not its neighbors."""
        blocked_for = _blocked_for(runner, now)
        blocked = runner.blocked()
        limits = (max(BLOCKED_LEASES_MAX * attempt.lease, attempt.task.timeout or 0) for attempt in blocked)
        if len(blocked) > 1 and blocked_for > max(limits):
            self._retire_with_deadline(runner, now)
        elif blocked_for >= _BLOCKED_MAX and runner.free_slots > 0 and not runner.is_retired:
            runner.is_retired = True
        else:
            return

        problem = f"has been blocked for {blocked_for:.0f} s, and is replaced"
        log.warning("worker %d %s; its jobs: %s", runner.pid, problem, list_ids(runner.started()))

    def _waiting_max(self) -> int:
        # Each job that waits can keep a retired process alive.
        retired = sum(runner.is_retired for runner in self.runners)
        return 1 if retired >= _RETIRED_PER_PROCESS * self._arguments.processes else super()._waiting_max()

    def _record_end(self, attempt: Attempt, settlement: Settlement) -> None:
        # The signal that stops the worker may have reached the job's programs too.
        if self.is_stopping and settlement.action == "nack":
            cause = (settlement.reason or "").partition("\n")[0]
            attempt.log.warning("has failed while the worker stops, and loses no attempt: %s", cause)
            settlement = Settlement("postpone", delay_ms=settlement.delay_ms) if settlement.delay_ms else RELEASE
        super()._record_end(attempt, settlement)

    def _handle_damage(self, runner: RunnerState, cause: str) -> None:
        if not runner.is_retired:
            log.warning("worker %d is replaced, because %s", runner.pid, cause)
        runner.is_retired = True

    def _queue_suspect(self, attempt: Attempt) -> None:
        if len(self._suspects) < self._slots:
            self._suspects.append(attempt)
        else:
            self._finish(attempt, _POSTPONE)

    def _start_suspects(self, now: float) -> None:
        # One that is hung does not count, and neither does one whose job waits, because it may need another suspect.
        isolated = (runner for runner in self.runners if runner.is_isolated)
        active = sum(runner.free_slots <= 0 and _blocked_for(runner, now) < _BLOCKED_MAX for runner in isolated)
        for _ in range(min(self._arguments.processes - active, self._free_slots, len(self._suspects))):
            runner = RunnerState(free_slots=1, jobs_left=1, is_isolated=True, is_retired=True)
            self.runners.append(runner)
            self._assign(self._suspects.popleft(), runner)

    def _handle_stuck(self, attempt: Attempt, runner: RunnerState, now: float) -> None:
        attempt.log.warning("has not stopped, so the worker %d is killed when its other jobs have ended", runner.pid)
        runner.is_retired = True
        attempt.kill_at = self._deadline(now)

    def _retire_with_deadline(self, runner: RunnerState, now: float) -> None:
        runner.is_retired = True
        runner.kill_at = min(runner.kill_at, self._deadline(now))

    def _deadline(self, now: float) -> float:
        return min(now + self.grace, self.grace_ends_at + STOP_TIMEOUT)


def _blocked_for(runner: RunnerState, now: float) -> float:
    return max(now - runner.heard_at, runner.loop_blocked_for)


def _charge(attempt: Attempt, runner: RunnerState, cause: str | None) -> Settlement | None:
    if attempt.stop_cause:
        return attempt.timeout_nack()
    # An earlier job could have left a thread, corrupt memory or a leak behind.
    if cause and runner.jobs_started == 1:
        return Settlement("nack", f"WorkerLostError: the job's process {cause}")
    return None
