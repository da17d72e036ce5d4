"""The filter of a search for jobs, and the results of counting and changing all of its matches."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TypedDict

from . import views
from ._tags import Tags


class JobQuery(TypedDict, total=False):
    """Selects the jobs that meet every condition. `None` or an empty value is refused, because it would select all."""

    state: views.JobStateName | Sequence[views.JobStateName]
    tags: Tags
    """The job has all of them."""
    key: str
    text: str
    """Its arguments contain this text, in any case. A number matches only whole."""
    error: str
    """Its last error contains this text."""
    error_group: str
    """Its last error is in this group of `JobCount.errors`."""
    since: datetime
    """The earliest time of its enqueue, or of its death if the only state is `dead`."""
    until: datetime


class BulkOptions(JobQuery, total=False):
    all: bool
    """Allows a change without any condition."""
    dry_run: bool
    """Only counts the matches."""
    on_progress: Callable[[BulkResult], object] | None
    """Gets the result so far, after the count and after each batch."""


class BulkCancelOptions(BulkOptions, total=False):
    running: bool
    """Also selects and cancels running jobs."""
    children: bool | None
    """As for `Client.cancel`."""


@dataclass(slots=True)
class JobCount:
    total: int = 0
    states: dict[views.JobStateName, int] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)
    """By the group of their last error, the largest first."""
    other_errors: int = 0
    """The matches whose group is not listed. Unless it is 0, the numbers in `errors` can be too low."""


@dataclass(slots=True)
class BulkResult:
    """In a retry or a purge, a match that leaves its state before the search reaches it is only in `matched`."""

    matched: int = 0
    changed: int = 0
    failed: list[views.JobChange] = field(default_factory=list)
    """Each has its reason as `error`. The `status` 409 means that the job's state has changed meanwhile."""


class IncompleteSearchError(Exception):
    """A search has skipped jobs that may match. It is raised after those that were found are yielded or changed."""

    def __init__(self, skipped: list[views.Skipped], result: JobCount | BulkResult | None = None) -> None:
        super().__init__(skipped, result)
        self.skipped = skipped
        self.result = result
        """The count or the change of the jobs that were found."""

    def __str__(self) -> str:
        reasons = [f"{it['topic']}: {it['reason']}" if it.get("topic") else it["reason"] for it in self.skipped]
        return f"the search is incomplete, so more jobs may match: {'; '.join(dict.fromkeys(reasons))}"
