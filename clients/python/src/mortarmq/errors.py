"""The errors that the client raises, and the exceptions with which a handler settles its message."""

from typing import ClassVar, Literal

from ._durations import Duration, from_now, seconds
from .views import Job, JobState


class MortarMQError(Exception):
    """A request failed. Every such error is a `RefusedError` or an `OutcomeUnknownError`."""

    outcome: ClassVar[Literal["refused", "unknown"]]
    remedy: str = ""
    """What to do about it."""
    code: str | None = None
    """The broker's error code, such as `UNKNOWN_TOPIC`, if it sent one. `mortarmq explain CODE` describes it."""
    subcode: str | None = None
    """Tells apart the causes of one `code`, if the broker sent one."""
    status: int | None = None
    """The HTTP status, if there was a response."""
    _is_stale = False
    """Whether a node without a leader has answered from its own state."""

    def __str__(self) -> str:
        return f"{super().__str__()}. {self.remedy}"


class OutcomeUnknownError(MortarMQError):
    """The request may have taken effect."""

    outcome = "unknown"
    remedy = "The request may have taken effect: check its result before you repeat it."
    idempotency_key: str | None = None
    """For a publish: pass this key when you repeat it, and it is stored at most once."""


class RefusedError(MortarMQError):
    """Nothing was stored or changed, and nothing will be."""

    outcome = "refused"


class UnreachableError(RefusedError):
    """No node responded."""

    remedy = (
        "Check that the broker is running, and that the URL has the scheme, host and port of its HTTP listener, "
        "such as http://127.0.0.1:7191."
    )


class UnavailableError(RefusedError):
    """The broker was overloaded, out of disk space or without a leader until the timeout."""

    remedy = "Try again later. If it persists, check the nodes with `mortarmq members list`."


class AuthenticationError(RefusedError):
    """The credentials are missing or wrong."""

    remedy = "Pass a token that the broker knows as `token`, or set MORTARMQ_TOKEN. For a user, check the password."


class ForbiddenError(RefusedError):
    """The broker does not permit the request."""

    remedy = "Use credentials with that grant. A broker without credentials needs the host in `http_allowed_hosts`."


class NotFoundError(RefusedError):
    """The topic, group, job, schedule or exchange does not exist."""

    remedy = "Check the name. `create_topic` creates a topic, and the first worker of a group creates the group."


class ConflictError(RefusedError):
    """The request conflicts with something that exists."""

    remedy = "Use another name, or change what exists. `create_topic` accepts an existing topic with `exist_ok=True`."


class JobConflictError(ConflictError):
    """A job cannot be changed, because of its state."""

    remedy = (
        "Only a job that waits can be canceled or rescheduled, and only a dead one can be retried or purged. "
        "To cancel a running job, pass `running=True`."
    )
    job: Job

    @property
    def state(self) -> JobState:
        return self.job["state"]


class InvalidRequestError(RefusedError):
    """A name, setting or message is invalid, too large, or violates the topic's schema."""

    remedy = "Correct the request: it fails the same way every time."


class StaleLeaseError(RefusedError):
    """A receipt handle of a transaction names no live lease."""

    remedy = "Drop the output: a message that is not acked is delivered again."
    acked = False
    """Whether every handle had already acked its message, as after an earlier call that succeeded."""
    committed: bool | None = None
    """With `acked`: false if a plain ack came first, so the output is not stored."""


class LeaseLostError(Exception):
    """Raised by `Delivery.check_lease`. Let it propagate out of the handler."""


class HandlerTimeoutError(LeaseLostError):
    """Raised by `Delivery.check_lease` once the handler has exceeded the worker's `handler_timeout`."""


class Reject(Exception):
    """Raise this in a handler to dead-letter the message at once, with the exception's text as the reason."""


class Retry(Exception):
    """Raise this in a handler to retry the message after `delay` seconds, instead of after the group's backoff.

    It counts toward `max_attempts`, like any failure. `Postpone` does not.
    """

    def __init__(self, reason: str = "", *, delay: Duration) -> None:
        super().__init__(reason)
        self.delay = _checked_delay(delay, _RETRY_DELAY_MAX)


class Postpone(Exception):
    """Raise this in a handler to get the message again after `delay` seconds, without using up an attempt.

    Args:
        pause_task: For a task: no worker starts any of its jobs for `delay`, which may then be up to 24 hours.
        pause_key: As `pause_task`, but only for the jobs with this job's key, such as those of one customer.
    """

    # An error that a step has saved may have no such attribute.
    pause_key = False

    def __init__(self, delay: Duration, *, pause_task: bool = False, pause_key: bool = False) -> None:
        for name, flag in (("pause_task", pause_task), ("pause_key", pause_key)):
            if not isinstance(flag, bool):
                raise TypeError(f"{name} must be True or False; the pause lasts for `delay`")
        if pause_task and pause_key:
            raise TypeError("pause_key cannot be combined with pause_task, which pauses every key")

        self.delay = _checked_delay(delay, _PAUSE_MAX if pause_task or pause_key else _POSTPONE_DELAY_MAX)
        self.pause_task = pause_task
        self.pause_key = pause_key
        super().__init__(self.delay)


def _checked_delay(duration: Duration, limit: int) -> float:
    delay = seconds("delay", from_now("delay", duration))
    if not 0 <= delay <= limit:
        raise ValueError(f"delay must be from 0 to {limit} seconds, not {duration}")
    return delay


_RETRY_DELAY_MAX = 12 * 3600
_PAUSE_MAX = 24 * 3600
_POSTPONE_DELAY_MAX = 100 * 365 * 86_400
