"""How the jobs of a wait have ended, in the form that is saved. Every run builds its results and errors from that."""

import base64
import hashlib
import json
from typing import Any, Literal, cast

from ... import views
from ..._retry import encode_json
from .._registry import Registry
from .._worker.protocol import VALUE_BYTES_MAX
from ..job import JobFailedError, ResultUnavailableError, stored_result
from .saved import Values

Outcome = dict[str, Any]
"""`{"value", "topic"}`, or `{"error": {"state", "state_name", "cause", "message", "topic"}}`. A saved one has an `id`.

`state` is only copied, for the application and for workers of 0.5.0.
"""

_STATE_NAMES = {"scheduled": "delayed", "leased": "running", "acked": "done", "settled": "ended"}
"""By `state`, where they differ. The errors that 0.5.0 has saved have no `state_name`."""
_PART_SIZE = 60_000


def outcome_of(job: views.Job | None) -> Outcome:
    """Takes `None` for a job that the broker does not know."""
    if job is None:
        return failure("an unknown task", "unknown", "unknown", None)
    if job["state_name"] == "done" and not job.get("result_error"):
        return {"value": stored_result(job), "topic": job["topic"]}

    message = job.get("result_error") or (job["last_error"] or "").partition("\n")[0]
    states = {"state": job["state"], "state_name": job["state_name"]}
    return {"error": {**states, "cause": job["cause"], "message": message or None, "topic": job["topic"]}}


def failure(topic: str, state: Literal["dead", "unknown"], cause: str, message: str | None) -> Outcome:
    """For a job whose status no broker has reported."""
    return {"error": {"state": state, "state_name": state, "cause": cause, "message": message, "topic": topic}}


def result_of(outcome: Outcome, job_id: str, registry: Registry) -> object:
    """Returns the job's result, or the error that `Job.result` would raise."""
    if "value" in outcome:
        task = registry.definitions.get(outcome["topic"])
        return task.codec.decode_result(outcome["value"]) if task else outcome["value"]

    error = outcome["error"]
    state_name = error.get("state_name") or _STATE_NAMES.get(error["state"], error["state"])
    job = {"id": job_id, "topic": error["topic"], "cause": error["cause"], "reason": None}
    job |= {"state": error["state"], "state_name": state_name}
    if state_name == "done":
        job |= {"last_error": None, "result": None, "result_error": error["message"]}
    else:
        job |= {"last_error": error["message"]}
    if state_name == "unknown":
        text = f"the job {job_id} is unknown: its topic was deleted, or the cluster was restored from a backup"
        return JobFailedError(text, cast(views.Job, job))

    try:
        return stored_result(cast(views.Job, job))
    except (TimeoutError, JobFailedError, ResultUnavailableError) as raised:
        return raised.with_traceback(None)


def put_outcomes(values: Values, name: str, outcomes: list[Outcome], head: dict[str, Any]) -> None:
    """Outcomes that exceed one value are saved in parts. The head comes last, so it never names a missing part."""
    whole = {**head, "outcomes": outcomes}
    if len(encode_json(whole).encode()) <= VALUE_BYTES_MAX:
        values.put(name, whole)
        return

    text = base64.b64encode(encode_json(outcomes).encode()).decode()
    starts = range(0, len(text), _PART_SIZE)
    for index, start in enumerate(starts):
        values.put(hidden_name(name, index), text[start : start + _PART_SIZE])
    values.put(name, {**head, "parts": len(starts)})


def get_outcomes(values: Values, name: str, head: dict[str, Any]) -> list[Outcome]:
    if "outcomes" in head:
        return cast(list[Outcome], head["outcomes"])

    text = "".join(values.get(hidden_name(name, index)) for index in range(head["parts"]))
    return cast(list[Outcome], json.loads(base64.b64decode(text)))


def hidden_name(name: str, suffix: int | str) -> str:
    """The name of a further value of a wait. Its length does not depend on the wait's own name."""
    return f"${hashlib.sha256(name.encode()).hexdigest()[:32]}.{suffix}"
