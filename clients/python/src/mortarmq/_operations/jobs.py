"""The methods for one job, for pausing a group, and for schedules."""

from collections.abc import Mapping
from contextvars import Context
from typing import cast
from zoneinfo import ZoneInfo

from .. import views
from .._durations import Duration, milliseconds
from .._retry import Request
from ..errors import JobConflictError, OutcomeUnknownError
from ..message import DeadLetter, Message, Outgoing, Published, encode_batch
from . import Operation, all_pages, path

Position = Published | Message | DeadLetter | tuple[int, int]


def job(topic: str, position: Position, *, group: str | None = None) -> Operation[views.Job]:
    """The state of a job, with its due time, attempts and last error.

    Args:
        position: The result of `publish`, a message, or `(partition, sequence)`.
        group: Defaults to the topic's only group, or else to `default`.
    """
    return cast(views.Job, (yield Request("GET", _job_path(topic, position), {"group": group}, is_new_route=True)))


def cancel(topic: str, position: Position, *, group: str | None = None) -> Operation[views.Job]:
    """Drops a waiting job, so that its group does not run it. It also succeeds if the job is already canceled.

    Raises:
        JobConflictError: The job is running or has ended.
    """
    request = Request("POST", f"{_job_path(topic, position)}/cancel", {"group": group}, is_new_route=True)
    try:
        return cast(views.Job, (yield request))
    except (JobConflictError, OutcomeUnknownError) as error:
        last = error.__cause__ if isinstance(error, OutcomeUnknownError) else error
        if isinstance(last, JobConflictError) and last.state == "canceled":
            return last.job
        raise


def reschedule(topic: str, position: Position, delay: Duration, *, group: str | None = None) -> Operation[views.Job]:
    """Makes a waiting job due `delay` seconds from now.

    Raises:
        JobConflictError: The job is running or has ended.
    """
    query = {"group": group, "delay_ms": milliseconds("delay", delay)}
    request = Request("POST", f"{_job_path(topic, position)}/reschedule", query, is_new_route=True)
    return cast(views.Job, (yield request))


def run_now(topic: str, position: Position, *, group: str | None = None) -> Operation[views.Job]:
    """Ends the delay or backoff of a job. It still waits for its turn. Otherwise like `reschedule`."""
    return reschedule(topic, position, 0, group=group)


def pause(topic: str, group: str = "default") -> Operation[views.Group]:
    """Stops deliveries to a group. Publishing continues, and workers finish the messages that they hold."""
    return cast(views.Group, (yield Request("POST", path(topic, "groups", group, "pause"), is_new_route=True)))


def resume(topic: str, group: str = "default") -> Operation[views.Group]:
    """Ends a pause."""
    return cast(views.Group, (yield Request("POST", path(topic, "groups", group, "resume"), is_new_route=True)))


def set_schedule(
    topic: str,
    name: str,
    value: object,
    *,
    cron: str | None = None,
    time_zone: str | ZoneInfo | None = None,
    interval: Duration | None = None,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    ttl: Duration | None = None,
    priority: int | None = None,
) -> Operation[views.Schedule]:
    """Creates or replaces a schedule, which publishes a message once per occurrence. A repeat changes nothing.

    Args:
        value: With `key`, `headers`, `ttl` and `priority`, as for `publish`.
        cron: An expression such as "0 9 * * MON-FRI".
        time_zone: The zone of `cron`, such as "Europe/Berlin". Defaults to UTC.
        interval: Seconds between occurrences, in place of `cron`.
    """
    # An empty context keeps the trace of a calling handler out of all future messages.
    (message,) = Context().run(encode_batch, [Outgoing(value, key=key, headers=headers, ttl=ttl, priority=priority)])

    interval_ms = None if interval is None else milliseconds("interval", interval)
    zone_name = None if time_zone is None else str(time_zone)
    fields = {"cron": cron, "time_zone": zone_name, "interval_ms": interval_ms, "message": message}
    body = {field: given for field, given in fields.items() if given is not None}

    request = Request("PUT", path(topic, "schedules", name), body=body, is_new_route=True, final_code="QUOTA_EXCEEDED")
    return cast(views.Schedule, (yield request))


def get_schedule(topic: str, name: str) -> Operation[views.Schedule]:
    """A schedule with its next occurrence and counters."""
    return cast(views.Schedule, (yield Request("GET", path(topic, "schedules", name), is_new_route=True)))


def schedules(topic: str | None = None) -> Operation[list[views.Schedule]]:
    """The schedules of a topic, or of all topics on which the credentials have a grant."""
    route = "/schedules" if topic is None else path(topic, "schedules")
    return all_pages(Request("GET", route, is_new_route=True), "schedules")


def delete_schedule(topic: str, name: str) -> Operation[None]:
    """Deletes a schedule. The messages that it has published stay."""
    yield Request("DELETE", path(topic, "schedules", name), is_repeatable=False, is_new_route=True)


def _job_path(topic: str, position: Position) -> str:
    if isinstance(position, Message) and position.topic != topic:
        raise ValueError(f"the message is in the topic {position.topic!r}, not in {topic!r}")
    if isinstance(position, Message | DeadLetter):
        position = (position.partition, position.sequence)

    # JSON turns a `Published` into a list.
    match position:
        case (int(partition), int(sequence), *_):
            if partition < 0 or sequence < 1:
                raise ValueError(f"{partition}:{sequence} is no position: partitions start at 0, and sequences at 1")
            return path(topic, "jobs", str(partition), str(sequence - 1))
    raise TypeError("position must be the result of `publish`, a message, or (partition, sequence) as integers")
