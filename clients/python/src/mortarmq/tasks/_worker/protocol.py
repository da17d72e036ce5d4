"""The messages between a dispatcher and a runner. They are tuples of built-in types, so they can cross a pipe.

A message names an attempt by a number, which the dispatcher never reuses.
"""

from typing import Any, Literal, NamedTuple, Protocol

DEAD_LETTERS = "$dlq."
"""Prefixes the name of a task to give the topic of its dead letters."""
VALUE_BYTES_MAX = 65_536
"""The broker's limit on the JSON of a result or a saved value."""
LEASE_ENDS_AT = "lease_ends_at"
"""A field that the dispatcher adds to a job for its runner: the time before which its lease cannot have ended."""

Write = tuple[str, dict[str, object], bytes]
"""The path, query and body of a POST that stores finished work under a lease: a save or a transaction."""

Action = Literal["ack", "nack", "release", "postpone", "dead", "committed", "stopped"]
"""A transaction has already acked a `committed` job. The dispatcher decides how a `stopped` one is settled."""


class Settlement(NamedTuple):
    action: Action
    reason: str | None = None
    """For an ack, why the job has no result."""
    delay_ms: int | None = None
    result: str | None = None
    """Encoded as JSON."""
    pauses_task: bool = False
    """For a postponement, whether all jobs of the task wait for its delay."""
    until: tuple[str, ...] = ()
    """For a postponement, the jobs whose end wakes this one early."""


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
    """Whether a framework announces the outcome of each attempt, so that each needs a `conclude`."""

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


Command = (
    # Jobs of one task, as the broker sent them, with `LEASE_ENDS_AT`. They must start before the given time.
    tuple[Literal["run"], list[tuple[int, dict[str, Any]]], float]
    # Interrupts an attempt, with its timeout if that is the cause.
    | tuple[Literal["stop"], int, float | None]
    # Grants the slot that a `resuming` attempt has asked for.
    | tuple[Literal["resume"], int]
    # Logs a fatal attempt, and announces the outcome if its task does that. The tuple has the fields of a `Conclusion`.
    | tuple[Literal["conclude"], int, tuple[Any, ...]]
    # Creates the deleted topic of a task again.
    | tuple[Literal["configure"], str]
    # The worker is stopping, and has a grace period of this many seconds.
    | tuple[Literal["stopping"], float]
)

Event = (
    # Comes before the runner reads the clock. So if the dispatcher has not seen it in time, the jobs never run.
    tuple[Literal["started"], list[int]]
    # The jobs were too late, and do not run.
    | tuple[Literal["skipped"], list[int]]
    # The attempt waits for the result of another job or for the broker, and needs no slot.
    | tuple[Literal["waiting"], int]
    # Its wait is over, and it continues after `resume`.
    | tuple[Literal["resuming"], int]
    # A step has succeeded, so the lease is on attempt 1 again.
    | tuple[Literal["advanced"], int]
    # Whether it is in a step. That is reported before a step's function begins, and withdrawn at a later heartbeat.
    | tuple[Literal["stepping"], int, bool]
    # It waits for a request, which has this key and began at this time. The event is repeated if the writes change.
    | tuple[Literal["unanswered"], int, int, float, list[Write]]
    # The broker has taken or refused the request with this key.
    | tuple[Literal["answered"], int, int]
    # Its function has ended, but it is not finished yet, as during a transaction.
    | tuple[Literal["returned"], int]
    # Its code has stopped. The tuple has the fields of a `Settlement`.
    | tuple[Literal["finished"], int, tuple[Any, ...]]
    # The work of a `conclude` begins.
    | tuple[Literal["concluding"], int]
    # The work of a `conclude` is done.
    | tuple[Literal["concluded"], int]
    # A thread is about to get an exception, which can leave any lock of the process held.
    | tuple[Literal["interrupting"]]
    # The programs of an attempt were killed, and the app may have kept one of them for later jobs.
    | tuple[Literal["killed"]]
    # For how long the event loop has been blocked, and by which attempt if that is known.
    | tuple[Literal["heartbeat"], float, int | None]
)


def restart_attempts(message: dict[str, Any]) -> None:
    """Updates a message whose lease was on a later attempt. Only the broker knows the backoff of the first."""
    message["attempt"] = 1
    message.pop("last_attempt", None)
    message.pop("retry_delay_ms", None)


class Report(Protocol):
    def __call__(self, *events: Event) -> None:
        """Takes events to the dispatcher, before it returns. Any thread may call it."""
