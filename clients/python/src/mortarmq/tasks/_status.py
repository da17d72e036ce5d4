"""Reads the states of many jobs, and the values that a job has saved."""

from collections.abc import Sequence
from typing import Any, cast

from .. import views
from .._dispatcher.protocol import GROUP
from .._operations import Operation, segment
from .._operations.jobs import ENDED
from .._retry import Request
from ..errors import NotFoundError
from ._results import answers_of


def read_jobs(ids: Sequence[str], *, follow: bool = False) -> Operation[dict[str, views.Job | None]]:
    """Reads up to 1,000 jobs with their results. An unknown one is `None`.

    With `follow`, a superseded job has the status of the one that runs in its place.
    """
    found: dict[str, views.Job | None] = {}
    while unread := [job_id for job_id in ids if job_id not in found]:
        terms = {"ids": unread, "group": GROUP, "follow": follow}
        body = yield Request("POST", "/jobs/status", body=terms, expected_field="results")
        for job_id, answer in answers_of(unread, body).items():
            if isinstance(answer, Exception) and not isinstance(answer, NotFoundError):
                raise answer
            found[job_id] = None if isinstance(answer, NotFoundError) else answer
    return found


def has_ended(job: views.Job | None) -> bool:
    """A job that the broker does not know will never run."""
    return job is None or job["state_name"] in ENDED


def read_progress(job_id: str, group: str) -> Operation[dict[str, Any]]:
    """Returns the job's progress as `value`, and how many jobs of its latest wait have `ended`, of their `total`."""
    request = Request("GET", f"/jobs/{segment('job', job_id)}/progress", {"group": group}, expected_field="total")
    return cast(dict[str, Any], (yield request))


def read_saved(job_id: str, group: str, **query: object) -> Operation[dict[str, Any]]:
    """Returns `values`, whether they are `complete` and `partial`, and the totals `names` and `bytes`."""
    route = f"/jobs/{segment('job', job_id)}/saved"
    request = Request("GET", route, {"group": group, **query}, expected_field="values")
    return cast(dict[str, Any], (yield request))
