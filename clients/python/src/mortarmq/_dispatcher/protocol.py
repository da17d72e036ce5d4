"""The messages between a dispatcher and a runner. Their fields have built-in types, so they can cross a pipe.

A message names an attempt by a number, which the dispatcher never reuses.
"""

import re
from typing import Any, Literal, NamedTuple, Protocol

GROUP = "default"
"""The consumer group of every task."""
BATCH_MAX = 100
"""The broker's limit on the settlements or the jobs of one request."""
HOLD_TIME = 0.01
"""A job that was leased ahead of a slot is released if it has not started in this time."""
DEAD_LETTERS = "$dlq."
"""Prefixes the name of a task to give the topic of its dead letters."""
VALUE_BYTES_MAX = 1 << 20
"""The limit on the JSON of any value of a job, such as its result or that of a step."""
RECORD_BYTES_MAX = VALUE_BYTES_MAX + (64 << 10)
"""The broker's limit on a saved value, which leaves room for a step's own fields."""
LEASE_ENDS_AT = "lease_ends_at"
"""A field that the dispatcher adds to a job for its runner: the time before which its lease cannot have ended."""
PROGRESS = "progress"
WAITING_FOR = "waiting_for"
NO_STEP = re.compile(rf"{PROGRESS}|{WAITING_FOR}|(.*/)?\$[^/]*")
"""The names of the values that steps save beside their own."""

type Declaration = dict[str, Any]
"""The body of `POST /v1/declarations`, without `worker` and `phase`."""

type Write = tuple[str, dict[str, object], bytes]
"""The path, query and body of a POST that stores finished work under a lease: a save or a transaction."""

type Action = Literal["ack", "nack", "release", "postpone", "dead", "committed", "stopped"]
"""A transaction has already acked a `committed` job. The dispatcher decides how a `stopped` one is settled."""


class Pause(NamedTuple):
    """The jobs that a postponement keeps from starting."""

    task: str
    key: str | None
    """`None` stands for all jobs of the task."""

    def covers(self, message: dict[str, Any]) -> bool:
        return message["topic"] == self.task and self.key in (None, message.get("key"))


class Settlement(NamedTuple):
    action: Action
    reason: str | None = None
    """For an ack, why the job has no result."""
    delay_ms: int | None = None
    result: str | None = None
    """Encoded as JSON."""
    pauses_task: bool = False
    """For a postponement, whether all jobs of the task wait for its delay."""
    pauses_key: bool = False
    """For a postponement, whether the jobs with the same key wait for its delay."""
    until: tuple[str, ...] = ()
    """For a postponement, the jobs whose end wakes this one early."""
    on_signal: bool = False
    """For a postponement, whether a signal wakes the job early."""

    @property
    def pauses(self) -> bool:
        return self.pauses_task or self.pauses_key

    def pause_of(self, message: dict[str, Any]) -> Pause | None:
        return Pause(message["topic"], message["key"] if self.pauses_key else None) if self.pauses else None


ACK = Settlement("ack")
RELEASE = Settlement("release")
COMMITTED = Settlement("committed")
STOPPED = Settlement("stopped")


class TaskInfo(NamedTuple):
    """All that a dispatcher knows of a task."""

    name: str
    timeout: float | None
    is_async: bool
    announces: bool = False
    """Whether a framework announces the outcome of each attempt, so that each needs a `Conclude`."""
    group: str | None = None
    """Is set if the task stands for the handler of a plain worker."""
    is_fair: bool = True
    is_unique: bool = False

    @property
    def is_on_dead(self) -> bool:
        """Whether it is the hidden task that runs the `on_dead` handlers of another."""
        return self.name.startswith(DEAD_LETTERS)


class Conclusion(NamedTuple):
    """What has become of an attempt, once the broker has responded to its settlement or the worker has given up."""

    topic: str
    job_id: str
    attempt: int
    stored: tuple[Any, ...] | None
    """The fields of its `Settlement`, if the broker is known to have stored that."""
    may_have_ended: bool
    """Whether it is worth asking the broker if the job has ended with this attempt."""


class Start(NamedTuple):
    """Runs jobs of one task, unless `start_by` has passed."""

    jobs: list[tuple[int, dict[str, Any]]]
    """The number of each attempt, and its message as the broker sent it, with `LEASE_ENDS_AT`."""
    start_by: float


class Hold(NamedTuple):
    """As `Start`, but each job waits for the slot of another of its task. It precedes the `Start` of those."""

    jobs: list[tuple[int, dict[str, Any]]]
    start_by: float


class Recall(NamedTuple):
    """An attempt of any runner has asked for a pause, so the held jobs that this covers must not start."""

    number: int
    pause: tuple[Any, ...]
    """The fields of a `Pause`."""


class Interrupt(NamedTuple):
    """Tells an attempt to stop."""

    number: int
    timeout: float | None
    """Is set if the timeout is the cause."""


class Resume(NamedTuple):
    """Grants the slot that a `Resuming` attempt has asked for."""

    number: int


class Conclude(NamedTuple):
    """Logs a fatal attempt, and announces the outcome if its task does that."""

    number: int
    conclusion: tuple[Any, ...]
    """The fields of a `Conclusion`."""


class Stopping(NamedTuple):
    """The worker has begun to stop."""

    grace: float


Command = Start | Hold | Recall | Interrupt | Resume | Conclude | Stopping


class Started(NamedTuple):
    """Comes before the runner reads the clock. So if the dispatcher has not seen it in time, the jobs never run."""

    numbers: list[int]


class Skipped(NamedTuple):
    """The jobs were too late, and do not run."""

    numbers: list[int]


class Waiting(NamedTuple):
    """The attempt waits for the result of another job or for the broker, and needs no slot."""

    number: int


class Resuming(NamedTuple):
    """The attempt's wait is over, and it continues after `Resume`."""

    number: int


class Advanced(NamedTuple):
    """A step has succeeded, so the lease is on attempt 1 again."""

    number: int


class Stepping(NamedTuple):
    """Comes before a step's function begins, and is withdrawn at a later heartbeat."""

    number: int
    is_in_step: bool


class Unanswered(NamedTuple):
    """The attempt waits for the request with this key. The event is repeated if the writes change."""

    number: int
    key: int
    began_at: float
    writes: list[Write]


class Answered(NamedTuple):
    """The broker has taken or refused the request with this key."""

    number: int
    key: int


class Returned(NamedTuple):
    """The attempt's function has ended, but the attempt is not finished yet, as during a transaction."""

    number: int


class Finished(NamedTuple):
    """The attempt's code has stopped."""

    number: int
    settlement: tuple[Any, ...]
    """The fields of a `Settlement`."""
    seconds: float = 0
    """How long it has run. The dispatcher cannot tell, because it gets the events of short jobs together."""


class Concluding(NamedTuple):
    """The work of a `Conclude` begins."""

    number: int


class Concluded(NamedTuple):
    """The work of a `Conclude` is done."""

    number: int


class Interrupting(NamedTuple):
    """A thread is about to get an exception, which can leave any lock of the process held."""


class Killed(NamedTuple):
    """The programs of an attempt were killed, and the app may have kept one of them for later jobs."""


class Heartbeat(NamedTuple):
    """The runner's process makes progress."""

    loop_blocked_for: float
    loop_holder: int | None
    """The number of the attempt that blocks the event loop, if that is known."""


AttemptEvent = Finished | Returned | Stepping | Advanced | Waiting | Resuming | Unanswered | Answered
"""An event of one unfinished attempt."""
Event = AttemptEvent | Started | Skipped | Concluding | Concluded | Interrupting | Killed | Heartbeat


def restart_attempts(message: dict[str, Any]) -> None:
    """Updates a message whose lease was on a later attempt. Only the broker knows the backoff of the first."""
    message["attempt"] = 1
    message.pop("last_attempt", None)
    message.pop("retry_delay_ms", None)


class Report(Protocol):
    def __call__(self, *events: Event) -> None:
        """Takes events to the dispatcher, before it returns. Any thread may call it."""
