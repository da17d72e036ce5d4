"""Translates between jobs and Django's `TaskResult`."""

import builtins
import json
import re
from datetime import UTC, datetime
from typing import Any, cast

from django.conf import settings

from .. import Client, Message, errors, views
from ..tasks import JobFailedError, ResultUnavailableError
from ..tasks._failure import summarize
from ..tasks.job import stored_result
from . import _result_ids
from ._framework import FAILED, READY, RUNNING, SUCCESSFUL, base, normalize_json

ENQUEUED_AT = "django-enqueued-at"
"""A header, in milliseconds since 1970. The response to a publish does not have the broker's time."""
RUN_AFTER = "django-run-after"
"""A header. The broker keeps only the next due time of a job."""

_END_STAGES = ("acked", "dead", "dropped")
_REDRIVE_SOURCE = re.compile(r"from sequence (\d+) of (\S+)")


def to_json(value: object) -> Any:
    """Converts as Django's own backends do: bytes become text, sequences lists, and keys strings."""
    return json.loads(json.dumps(normalize_json(value)))


def to_datetime(timestamp: float) -> datetime:
    return datetime.fromtimestamp(timestamp, UTC if settings.USE_TZ else None)


def new_result[**P, R](task: base.Task[P, R], backend: str, message: Message) -> base.TaskResult[P, R]:
    """The result of a job that has not started."""
    call = message.json()
    return base.TaskResult(
        task=task,
        id=cast(str, message.headers.get(_result_ids.HEADER, message.id)),
        status=READY,
        enqueued_at=to_datetime(int(message.headers.get(ENQUEUED_AT, message.timestamp * 1000)) / 1000),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=call["args"],
        kwargs=call["kwargs"],
        backend=backend,
        errors=[],
        worker_ids=[],
    )


def update(result: base.TaskResult[..., Any], **fields: object) -> None:
    """A `TaskResult` is frozen, and Django's own backends change it like this too."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def set_error(result: base.TaskResult[..., Any], text: str) -> None:
    """Takes the error text of an attempt, which begins with the exception's type if the function has raised one."""
    name = text.partition("\n")[0].partition(":")[0]
    if hasattr(builtins, name):
        name = f"builtins.{name}"
    elif hasattr(errors, name):
        name = f"{errors.__name__}.{name}"
    elif "." not in name or " " in name:
        name = "builtins.Exception"

    update(result, errors=[base.TaskError(exception_class_path=name, traceback=text)])


def set_end(result: base.TaskResult[..., Any], job: views.Job) -> bool:
    """Sets the status, and the value or the error, if the job has ended. Returns whether it has."""
    try:
        update(result, status=SUCCESSFUL, _return_value=stored_result(job))
    except TimeoutError:
        return False
    except (JobFailedError, ResultUnavailableError) as error:
        update(result, status=FAILED)
        set_error(result, (job["state_name"] == "dead" and job["last_error"]) or summarize(error))
    return True


def stored_call(client: Client, job: views.Job, trace: views.Trace) -> Message | None:
    """The message of a job. If it has been dead for longer than its retention, only its dead letter has the call."""
    places = [(job["topic"], job["sequence"])]
    if dead_letter := job.get("dead_letter"):
        places.append((dead_letter["topic"], dead_letter["sequence"]))
    for event in reversed(trace["events"]):
        if event["stage"] == "redriven" and (source := _REDRIVE_SOURCE.search(event["detail"])):
            places.append((source[2], int(source[1])))

    for topic, sequence in places:
        stored = client.peek(topic, partition=job["partition"], start=sequence, limit=1)
        if stored and stored[0].sequence == sequence:
            return stored[0]
    return None


def add_status(result: base.TaskResult[..., Any], message: Message, job: views.Job, trace: views.Trace) -> None:
    """Fills in what has happened to the job since its enqueue."""
    stored_at = [event["time_ms"] for event in trace["events"] if event["stage"] == "stored"]
    if stored_at and ENQUEUED_AT not in message.headers:
        update(result, enqueued_at=to_datetime(stored_at[0] / 1000))

    events = [event for event in trace["events"] if event["path"] == f"{job['topic']}/{job['group']}"]
    if starts := [to_datetime(event["time_ms"] / 1000) for event in events if event["stage"] == "leased"]:
        update(result, started_at=starts[0], last_attempted_at=starts[-1])

    # Django counts the attempts by these ids, and the broker does not record the worker.
    update(
        result, status=RUNNING if job["state_name"] == "running" else READY, worker_ids=["unknown"] * job["attempts"]
    )
    if job["last_error"]:
        set_error(result, job["last_error"])

    ends = [event["time_ms"] for event in events if event["stage"] in _END_STAGES]
    if set_end(result, job) and ends:
        update(result, finished_at=to_datetime(ends[-1] / 1000))
