"""How the jobs of a wait have ended, in the form that is saved. Every run builds its results and errors from that."""

import base64
import hashlib
import json
from collections.abc import Mapping
from typing import Any, Literal, cast

from ... import views
from ..._retry import encode_json
from ...errors import Reject
from .._registry import Registry
from .._runner.execution import Execution
from .._runner.step_requests import use_store
from .._storage import call_for_each, is_packed
from ..job import Job, JobFailedError, ResultUnavailableError, stored_result
from .open_step import OpenStep
from .saved import SavedValues

type Outcome = dict[str, Any]
"""`{"value", "topic"}`, or `{"error": {"state", "state_name", "cause", "message", "topic"}}`. A saved one has an `id`.

`state` is only copied, for the application and for workers of 0.5.0.
"""

_STATE_NAMES = {"scheduled": "delayed", "leased": "running", "acked": "done", "settled": "ended"}
"""By `state`, where they differ. The errors that 0.5.0 has saved have no `state_name`."""
_INLINE_BYTES_MAX = 4096
_PAGE_BYTES_MAX = 512 << 10
"""A larger outcome has a page of its own."""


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


def read_results(execution: Execution, jobs: Mapping[str, Job[Any]], outcomes: list[Outcome]) -> dict[str, object]:
    """Reads the results that are in stores, by id. One that can never be read is a `Reject`.

    An outcome keeps the reference, so that erasing the job's key leaves no copy.
    """
    packed = {it["id"]: it["value"] for it in outcomes if is_packed(it.get("value")) and it["id"] in jobs}
    results: dict[str, object] = {}

    def read(job_id: str) -> None:
        try:
            results[job_id] = jobs[job_id]._registry.storage.unpack(packed[job_id])
        except Reject as error:
            results[job_id] = error

    use_store(execution, lambda: call_for_each(read, packed.keys() - results.keys()))
    return results


def without_result(outcome: Outcome, problem: object) -> Outcome:
    """For a job that has succeeded."""
    states = {"state": "acked", "state_name": "done", "cause": None}
    return {"id": outcome["id"], "error": {**states, "message": str(problem), "topic": outcome["topic"]}}


def result_of(outcome: Outcome, job_id: str, registry: Registry) -> object:
    """Returns the job's result, or the error that `Job.result` would raise."""
    if "value" in outcome:
        task = registry.find(outcome["topic"])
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


def put_outcomes(values: SavedValues, step: OpenStep, outcomes: list[Outcome]) -> None:
    """Large outcomes are saved in pages. The head comes last, so it never names a missing page."""
    sizes = [len(encode_json(it).encode(errors="replace")) for it in outcomes]
    if sum(sizes) <= _INLINE_BYTES_MAX:
        values.put_record(step.name, step.ordered({"$step": "wait", "outcomes": outcomes}))
        return

    pages: list[list[Outcome]] = [[]]
    size = 1
    for outcome, own_size in zip(outcomes, sizes, strict=True):
        if (size := size + own_size + 1) > _PAGE_BYTES_MAX and pages[-1]:
            pages.append([])
            size = own_size + 2
        pages[-1].append(outcome)
    for index, page in enumerate(pages):
        values.put_page(hidden_name(step, index), page)
    values.put(step.name, step.ordered({"$step": "wait", "pages": len(pages)}))


def get_outcomes(values: SavedValues, step: OpenStep, head: dict[str, Any]) -> list[Outcome]:
    if "outcomes" in head:
        return cast(list[Outcome], head["outcomes"])
    if "pages" in head:
        return [it for index in range(head["pages"]) for it in values.get_page(hidden_name(step, index))]

    # Workers of 0.5.0 have saved them in Base64.
    text = "".join(values.get(hidden_name(step, index)) for index in range(head["parts"]))
    return cast(list[Outcome], json.loads(base64.b64decode(text)))


def hidden_name(step: OpenStep, suffix: int | str) -> str:
    """The name of a further value of a step. Its length does not depend on the step's own name."""
    return f"{step.prefix}${hashlib.sha256(step.name.encode()).hexdigest()[:32]}.{suffix}"
