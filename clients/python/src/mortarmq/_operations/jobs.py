"""The methods for jobs, and for pausing a group."""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any, cast

from .. import views
from .._durations import Duration, from_now, milliseconds, seconds
from .._retry import Request
from ..errors import JobConflictError, NotFoundError, OutcomeUnknownError, UnavailableError, UnreachableError
from ..message import DeadLetter, Message, Published, log
from . import Operation, path, segment

ENDED: tuple[views.JobStateName, ...] = ("done", "dead", "canceled", "dropped", "ended")
_PAGE_SIZE = 1000
_WAIT_MAX = 30.0
"""The longest wait of one request. A proxy may end a longer one."""
_WAIT_INTERVAL_MIN = 0.25
"""Keeps a caller from spinning if the broker does not let its requests wait."""
_BATCH_TIME_MAX = 10.0
"""The time that the broker may spend on a batch. It refuses the jobs that are left then."""

_OMITTED = sentinel("_OMITTED")
type Position = Published | Message | DeadLetter | tuple[int, int] | _OMITTED


def job(
    topic: str | Published, position: Position = _OMITTED, *, group: str | None = None, wait: Duration = 0
) -> Operation[views.Job]:
    """The state of a job, with its due time, attempts, last error and result.

    Like every method for one job, it takes the job's id, the result of `publish`, or a topic and a position.

    Args:
        topic: Without a `position`, the job's id or the result of `publish`.
        position: The result of `publish`, a message, or `(partition, sequence)`.
        group: Defaults to the topic's only group, or else to `default`.
        wait: Seconds to wait for the job to end, or `math.inf`. After that, its current state is returned.
    """
    request = _request("GET", topic, position, "", {"group": group})
    if not (timeout := seconds("wait", wait)) >= 0:
        raise ValueError(f"wait must be at least 0, not {wait}")
    return cast(views.Job, (yield from _wait_for_end(request, timeout)) if timeout else (yield request))


def cancel(
    topic: str | Published,
    position: Position = _OMITTED,
    *,
    group: str | None = None,
    running: bool = False,
    children: bool | None = None,
) -> Operation[views.Job]:
    """Drops a waiting job, so that its group does not run it. It also succeeds if the job is already canceled.

    Args:
        running: Also cancel a job that is running. It is canceled at once and for good, and a task's worker stops it
            at the next renewal of its lease.
        children: Unless this is false, the jobs that its steps have started are canceled too, and theirs.

    Raises:
        JobConflictError: The job has ended, or it is running and `running` is false.
    """
    flags = {"running": "true" if running else None, "children": None if children is None else str(children).lower()}
    return _end("cancel", _request("POST", topic, position, "/cancel", {"group": group} | flags))


def reschedule(
    topic: str | Published,
    position: Position | Duration = _OMITTED,
    delay: Duration | _OMITTED = _OMITTED,
    *,
    group: str | None = None,
) -> Operation[views.Job]:
    """Makes a waiting job due `delay` seconds from now: `reschedule(id, 60)` or `reschedule(topic, position, 60)`.

    Raises:
        JobConflictError: The job is running or has ended.
    """
    if delay is _OMITTED:
        if not isinstance(position, int | float | timedelta):
            raise TypeError("reschedule needs a delay, in seconds or as a timedelta")
        return (yield from reschedule(topic, _OMITTED, position, group=group))

    query = {"group": group, "delay_ms": milliseconds("delay", from_now("delay", delay))}
    return cast(views.Job, (yield _request("POST", topic, position, "/reschedule", query)))


def run_now(topic: str | Published, position: Position = _OMITTED, *, group: str | None = None) -> Operation[views.Job]:
    """Ends the delay or backoff of a job. It still waits for its turn. Otherwise like `reschedule`."""
    return reschedule(topic, position, 0, group=group)


def retry(
    topic: str | Published, position: Position = _OMITTED, *, group: str | None = None, from_step: str | None = None
) -> Operation[views.Job]:
    """Runs a dead job again. It keeps its id, and its attempts start again.

    Args:
        from_step: Discards this step and all that were saved after it, so that they run again.

    Raises:
        JobConflictError: The job is not dead.
        OutcomeUnknownError: It may be retried. Check its state first, because it may also have died again.
    """
    request = _request("POST", topic, position, "/retry", {"group": group, "from_step": from_step})
    return cast(views.Job, (yield replace(request, is_repeatable=False)))


def purge_job(
    topic: str | Published, position: Position = _OMITTED, *, group: str | None = None
) -> Operation[views.Job]:
    """Drops the dead letter of a job, so that it cannot be retried. It also succeeds if the job is already purged.

    Raises:
        JobConflictError: The job is not dead.
    """
    return _end("purge", _request("POST", topic, position, "/purge", {"group": group}))


def cancel_batch(
    ids: Iterable[str], *, group: str | None = None, running: bool = False, children: bool | None = None
) -> Operation[list[views.JobChange]]:
    """Cancels up to 1,000 jobs, as `cancel` does. Each succeeds or fails alone, so check each outcome's `status`."""
    fields = {"group": group, "running": True if running else None, "children": children}
    return change_batch("cancel", ids, fields)


def run_now_batch(ids: Iterable[str], *, group: str | None = None) -> Operation[list[views.JobChange]]:
    """Ends the delay or backoff of up to 1,000 jobs. Otherwise like `cancel_batch`."""
    return change_batch("reschedule", ids, {"group": group, "delay_ms": 0})


def retry_batch(ids: Iterable[str], *, group: str | None = None) -> Operation[list[views.JobChange]]:
    """Runs up to 1,000 dead jobs again. Otherwise like `cancel_batch`."""
    return change_batch("retry", ids, {"group": group})


def pause(topic: str, group: str = "default", *, duration: Duration | None = None) -> Operation[views.Group]:
    """Stops deliveries to a group. Publishing continues, and workers finish the messages that they hold.

    Args:
        duration: Seconds after which the group resumes by itself. It never shortens a pause.
    """
    if isinstance(group, int | float | timedelta):
        raise TypeError(f"group must be a str, not {type(group).__name__}; for a time, pass `duration={group!r}`")

    request = Request("POST", path(topic, "groups", group, "pause"))
    if duration is None:
        return cast(views.Group, (yield request))

    duration_ms = milliseconds("duration", from_now("duration", duration))
    paused: views.Group = yield replace(request, body={"duration_ms": duration_ms})
    if paused.get("paused") and "resumes_in_ms" not in paused:
        log.warning("%s/%s: is paused until `resume`, because a duration never shortens a pause", topic, group)
    return paused


def resume(topic: str, group: str = "default") -> Operation[views.Group]:
    """Ends a pause."""
    return cast(views.Group, (yield Request("POST", path(topic, "groups", group, "resume"))))


def page_of_jobs(
    topic: str, state: views.JobFilter, group: str | None, token: str | None, *, include_messages: bool | None
) -> Request:
    query = {"state": state, "group": group, "limit": _PAGE_SIZE, "page_token": token}
    if include_messages is not None:
        query["include_messages"] = "true" if include_messages else "false"
    return Request("GET", path(topic, "jobs"), query)


def _end(action: str, request: Request) -> Operation[views.Job]:
    try:
        return cast(views.Job, (yield request))
    except (JobConflictError, OutcomeUnknownError) as error:
        last = error.__cause__ if isinstance(error, OutcomeUnknownError) else error
        if isinstance(last, JobConflictError) and _has_effect_of(action, last.job):
            return last.job
        raise


def _has_effect_of(action: str, job: views.Job) -> bool:
    """A cancel and a purge succeed if an earlier one has, so that their requests can be repeated."""
    return job["state_name"] == "canceled" if action == "cancel" else action == "purge" and job.get("purged", False)


def _wait_for_end(request: Request, timeout: float) -> Operation[Any]:
    deadline = time.monotonic() + timeout
    without_wait = replace(request, is_abandoned=lambda: time.monotonic() >= deadline)
    delay = 0.0
    while True:
        sent_at = time.monotonic() + delay
        wait = min(max(deadline - sent_at, 0), _WAIT_MAX)
        query = {**request.query, "wait": f"{milliseconds('wait', wait)}ms"}
        found = None
        with suppress(UnavailableError, UnreachableError):
            # A repeat of this request would begin its wait again, and so outlast the deadline.
            found = yield from _read(replace(request, query=query, wait=wait, delay=delay, is_abandoned=lambda: True))
        if not found or ("stale" in found and found["state_name"] not in ENDED):
            # The client has moved on to the next node.
            try:
                found = (yield from _read(without_wait)) or found
            except UnavailableError, UnreachableError:
                if not found:
                    raise

        now = time.monotonic()
        if found and (found["state_name"] in ENDED or now >= deadline):
            return found
        if now >= deadline:
            raise UnavailableError("the state of the job is unknown, because the node that answered has no leader")
        delay = max(min(sent_at + _WAIT_INTERVAL_MIN, deadline) - now, 0)


def _read(request: Request) -> Operation[Any]:
    """Returns `None` for the refusal of a node without a leader, which may not have heard of the job yet."""
    try:
        return (yield request)
    except NotFoundError as error:
        if not error._is_stale:
            raise
        return None


def change_batch(
    action: str, ids: Iterable[str], fields: Mapping[str, object], delay: float = 0
) -> Operation[list[views.JobChange]]:
    listed = list(ids)
    if isinstance(ids, str) or not all(isinstance(it, str) for it in listed):
        raise TypeError("ids must be a list of job ids, each a str")
    if not listed:
        return []

    body = {"ids": listed} | {name: value for name, value in fields.items() if value is not None}
    request = Request(
        "POST", f"/jobs/{action}", body=body, is_repeatable=action != "retry", wait=_BATCH_TIME_MAX, delay=delay
    )
    return [
        {"id": it["id"], "status": 200, "job": it["job"]} if "job" in it and _has_effect_of(action, it["job"]) else it
        for it in (yield request)["results"]
    ]


def _request(method: str, first: object, position: object, action: str, query: dict[str, Any]) -> Request:
    """A request for one job. `first` is its topic if there is a position."""
    if position is not _OMITTED:
        return Request(method, _path_of_position(cast(str, first), position) + action, query)

    job_id = first.id if isinstance(first, Published) else first
    if not isinstance(job_id, str):
        raise TypeError("pass the id of a job, the result of `publish`, or a topic and a position")
    return Request(method, f"/jobs/{segment('job', job_id)}{action}", query)


def _path_of_position(topic: str, position: object) -> str:
    if isinstance(position, Message | Published) and position.topic not in (topic, ""):
        raise ValueError(f"the message is in the topic {position.topic!r}, not in {topic!r}")
    if isinstance(position, Message | DeadLetter):
        position = (position.partition, position.sequence)

    # JSON turns a `Published` into a list.
    match position:
        case (int(partition), int(sequence), *_):
            if partition < 0 or sequence < 1:
                raise ValueError(f"{partition}:{sequence} is no position: partitions start at 0, and sequences at 1")
            return path(topic, "jobs", str(partition), str(sequence - 1))
    raise TypeError(
        "position must be the result of `publish`, a message, or (partition, sequence) as integers; "
        "pass an id without a topic"
    )
