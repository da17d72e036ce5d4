"""Translates between jobs and Django's `TaskResult`."""

from __future__ import annotations

import builtins
import json
import re
from datetime import UTC, datetime
from typing import Any, ParamSpec, TypeVar

from django.conf import settings

from .. import Client, Message, errors, views
from ..tasks import JobFailedError, ResultUnavailableError
from ..tasks._failure import summarize
from ..tasks.job import stored_result
from ._framework import base, normalize_json

P = ParamSpec("P")
R = TypeVar("R")

_END_STAGES = ("acked", "dead", "dropped")
_REDRIVE_SOURCE = re.compile(r"from sequence (\d+) of (\S+)")


def to_json(value: object) -> Any:
    """Converts as Django's own backends do: bytes become text, sequences lists, and keys strings."""
    return json.loads(json.dumps(normalize_json(value)))


def to_datetime(timestamp: float) -> datetime:
    return datetime.fromtimestamp(timestamp, UTC if settings.USE_TZ else None)


def new_result(
    task: base.Task[P, R], backend: str, job_id: str, args: list[Any], kwargs: dict[str, Any], enqueued_at: float
) -> base.TaskResult[P, R]:
    return base.TaskResult(
        task=task,
        id=job_id,
        status=base.TaskResultStatus.READY,
        enqueued_at=to_datetime(enqueued_at),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=backend,
        errors=[],
        worker_ids=[],
    )


def update(result: base.TaskResult[..., Any], **fields: object) -> None:
    """A `TaskResult` is frozen, and Django's own backends change it like this too."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def to_error(text: str) -> base.TaskError:
    """Reads the error text of an attempt, which begins with the exception's type if the function has raised one."""
    name = text.partition("\n")[0].partition(":")[0]
    if hasattr(builtins, name):
        name = f"builtins.{name}"
    elif hasattr(errors, name):
        name = f"{errors.__name__}.{name}"
    elif "." not in name or " " in name:
        name = "builtins.Exception"
    return base.TaskError(exception_class_path=name, traceback=text)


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


def add_status(result: base.TaskResult[..., Any], job: views.Job, trace: views.Trace) -> None:
    """Fills in what has happened to the job since its enqueue."""
    events = [event for event in trace["events"] if event["path"] == f"{job['topic']}/{job['group']}"]
    if starts := [to_datetime(event["time_ms"] / 1000) for event in events if event["stage"] == "leased"]:
        update(result, started_at=starts[0], last_attempted_at=starts[-1])

    # Django counts the attempts by these ids, and the broker does not record the worker.
    result.worker_ids.extend(["unknown"] * job["attempts"])
    if job["last_error"]:
        result.errors.append(to_error(job["last_error"]))

    try:
        update(result, status=base.TaskResultStatus.SUCCESSFUL, _return_value=stored_result(job))
    except TimeoutError:
        is_running = job["state"] == "leased"
        update(result, status=base.TaskResultStatus.RUNNING if is_running else base.TaskResultStatus.READY)
        return
    except (JobFailedError, ResultUnavailableError) as error:
        update(result, status=base.TaskResultStatus.FAILED)
        if job["state"] != "dead" or not result.errors:
            result.errors.append(to_error(summarize(error)))

    if ends := [event["time_ms"] for event in events if event["stage"] in _END_STAGES]:
        update(result, finished_at=to_datetime(ends[-1] / 1000))
