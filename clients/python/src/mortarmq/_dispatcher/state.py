"""A dispatcher's records of its attempts and runners. All times are by `clock.monotonic`."""

import json
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Literal

from .logs import JobLog
from .protocol import NO_STEP, Command, Conclude, Conclusion, Settlement, TaskInfo, Write

STOP_TIMEOUT = 1.0
"""A job that has not stopped this long after it was told to is stuck."""
BLOCKED_AFTER = 1.0
"""A process or an event loop that has made no progress for this long is blocked."""
BLOCKED_LEASES_MAX = 5
"""A block of this many lease lengths counts as a hang, unless a timeout allows more."""

type StopCause = Literal["timeout", "cancel", "lost lease", "grace"]


@dataclass(slots=True, eq=False)
class Attempt:
    """A leased job, from its receive until the broker has confirmed its settlement."""

    number: int
    task: TaskInfo
    message: dict[str, Any]
    """As the broker sent it."""
    lease: float
    """The length of its lease, in seconds."""
    lease_ends_at: float
    """Counts from the start of the request that has granted or renewed the lease, so it is never too late."""
    is_renewed: bool = True
    runner: RunnerState | None = None
    has_slot: bool = False
    """Is also set while it is held for a slot, which its runner's `surplus` makes up for."""
    is_ahead: bool = False
    """Whether it was leased beyond the slots of its receive."""
    start_by: float = math.inf
    started_at: float | None = None
    """Is moved forward by the time for which the job has waited for the broker."""
    unanswered: dict[int, list[Write]] = field(default_factory=dict)
    """The slow requests for which the job waits, by their keys, each with the finished work that depends on it."""
    unanswered_since: float = math.inf
    writes: list[Write] = field(default_factory=list)
    """The finished work that its runner has left behind, which is stored before its settlement."""
    is_in_step: bool = False
    """Whether a step may be running or unsaved, so that stopping the job would repeat work."""
    has_returned: bool = False
    """Whether its function has ended, so that it is too late to stop it."""
    is_delayed: bool = False
    """Whether another job may have blocked it, so that a timeout may not be its own fault."""
    is_reported_slow: bool = False
    stop_cause: StopCause | None = None
    stop_by: float = math.inf
    is_stuck: bool = False
    kill_at: float = math.inf
    """When its process is killed, if it is still stuck then."""
    settlement: Settlement | None = None
    may_be_settled: bool = False
    """Whether a request with its settlement has failed, which the broker may have stored all the same."""
    fatal_error: str | None = None
    """The first line of its error, if its settlement is fatal."""
    has_log_record: bool = False
    """Whether its runner logs its conclusion, because that has its exception."""
    conclusion: Conclusion | None = None
    """`None` until `conclude`."""

    @property
    def id(self) -> str:
        return str(self.message["id"])

    @property
    def log(self) -> JobLog:
        return JobLog(self.message, self.task.group)

    @property
    def has_unsaved_steps(self) -> bool:
        writes = chain(self.writes, *self.unanswered.values())
        return any(query.get("settle") == "save" for _, query, _ in writes)

    def warn_of_lost_writes(self, cause: str) -> None:
        names = (name for _, _, body in self.writes for name in json.loads(body).get("values", ()))
        steps = ", ".join(f'the step "{name}"' for name in dict.fromkeys(names) if not NO_STEP.fullmatch(name))
        self.log.warning("may repeat %s, because its finished work is not stored: %s", steps or "itself", cause)

    def conclude(self, *, is_stored: bool, is_answered: bool = True) -> None:
        """Logs a fatal attempt, and has an outcome announced."""
        if (self.fatal_error is None and not self.task.announces) or self.conclusion:
            return

        stored = tuple(self.settlement) if is_stored and self.settlement else None
        action = stored[0] if stored else None
        # A release or a postponement costs no attempt, so the end of the next attempt would pass for that of this one.
        may_have_ended = is_answered and (action not in ("release", "postpone") or self.stop_cause == "cancel")
        # The broker also confirms the release of a canceled job, so that says nothing about its state.
        stored = None if action == "release" else stored
        self.conclusion = Conclusion(self.task.name, self.id, self.message["attempt"], stored, may_have_ended)
        if not self.has_log_record:
            self.log_conclusion()
        if self.runner and self.number in self.runner.unconcluded:
            self.runner.conclude(self)

    def log_conclusion(self) -> None:
        """Logs only the first line of the error of a fatal attempt."""
        if self.conclusion and self.fatal_error is not None:
            self.log.conclusion(self.conclusion.stored is not None, self.fatal_error)

    def timeout_nack(self) -> Settlement | None:
        """Its settlement, if it has exceeded its timeout by its own fault."""
        if self.stop_cause != "timeout" or self.is_delayed or self.task.timeout is None:
            return None
        return timeout_settlement(self.task.timeout)


def timeout_settlement(timeout: float) -> Settlement:
    return Settlement("nack", f"HandlerTimeoutError: the handler exceeded its timeout of {timeout:g} s")


@dataclass(slots=True, eq=False)
class RunnerState:
    free_slots: int
    jobs_left: float = math.inf
    """How many more jobs it may be given."""
    send: Callable[[Command], None] | None = None
    """`None` until the runner is ready."""
    pid: int = 0
    attempts: dict[int, Attempt] = field(default_factory=dict)
    """The unfinished ones, by number."""
    surplus: Counter[str] = field(default_factory=Counter)
    """For each task, how many more jobs it has got than slots. That many of their ends free no slot."""
    unconcluded: dict[int, Attempt] = field(default_factory=dict)
    """The attempts that it has finished, and has yet to log or announce, by number."""
    announcing: set[int] = field(default_factory=set)
    """The numbers of the attempts whose outcome it was told to announce, until it has."""
    jobs_started: int = 0
    heard_at: float = math.inf
    """The time of its last heartbeat."""
    is_blocked: bool = False
    loop_blocked_for: float = 0
    loop_holder: Attempt | None = None
    """The attempt that blocks its event loop, if that is known."""
    is_isolated: bool = False
    """Whether it exists for one suspect."""
    is_exclusive: bool = False
    """Whether its process starts only when all others have ended."""
    is_retired: bool = False
    """Whether it gets no more jobs, and ends when its jobs have."""
    kill_at: float = math.inf
    """When its process is killed, whatever it still runs."""
    exceeded_limit: str | None = None
    """Describes the memory limit, once the process is above it."""

    @property
    def is_loop_blocked(self) -> bool:
        return self.loop_blocked_for >= BLOCKED_AFTER

    @property
    def deadline(self) -> float:
        """When its process is killed, unless its stuck jobs stop."""
        return min([self.kill_at, *(attempt.kill_at for attempt in self.attempts.values())])

    def capacity(self) -> int:
        """How many jobs it can start now."""
        if self.send is None or self.is_retired or self.is_blocked:
            return 0
        return int(max(min(self.free_slots, self.jobs_left), 0))

    def started(self) -> list[Attempt]:
        return [attempt for attempt in self.attempts.values() if attempt.started_at is not None]

    def blocked(self) -> list[Attempt]:
        """The jobs that a block of its process or its event loop holds up."""
        return [it for it in self.started() if self.is_blocked or (self.is_loop_blocked and it.task.is_async)]

    def conclude(self, attempt: Attempt) -> None:
        assert attempt.conclusion is not None
        if attempt.task.announces:
            self.announcing.add(attempt.number)
        self.command(Conclude(attempt.number, tuple(attempt.conclusion)))

    def command(self, command: Command) -> None:
        assert self.send is not None, "a runner gets commands only when it is ready"
        self.send(command)


def list_ids(attempts: list[Attempt]) -> str:
    """For the log."""
    return ", ".join(f"{attempt.id} of {attempt.task.name}" for attempt in attempts) or "none"
