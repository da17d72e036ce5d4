"""Finds, counts and changes all jobs that match a filter, one topic after another."""

import inspect
import math
from collections import Counter, deque
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from datetime import datetime
from typing import Any, Literal, NamedTuple, Unpack, get_args

from .. import views
from .._retry import Request, is_temporary
from .._tags import check_tags
from ..errors import ForbiddenError, NotFoundError
from ..message import check_str
from ..search import BulkCancelOptions, BulkOptions, BulkResult, IncompleteSearchError, JobCount, JobQuery
from . import Operation, jobs, path

type Action = Literal["retry", "cancel", "purge"]

_PAGE_SIZE = 200
"""A page is also a batch, which must usually fit into the broker's time limit for one request."""
_PAUSES = (0.1, 0.2, 0.4, 0.8)
"""Between the rounds of a batch in which every job was refused for now. After the last, the jobs have failed."""
_WAITING = ("pending", "delayed", "retrying", "unreadable")
_CONDITIONS = JobQuery.__optional_keys__


class Scope(NamedTuple):
    topics: Sequence[str]
    group: str | None
    may_be_missing: bool = False
    """Whether a topic that does not exist has no jobs, instead of being an error."""


class Pages:
    """Reads the pages of a search or a count. Call `read` until `is_done`, and then `check`."""

    def __init__(self, scope: Scope, query: Mapping[str, object], *route: str) -> None:
        self.skipped: list[views.Skipped] = []
        self._topics = deque(scope.topics)
        self._may_be_missing = scope.may_be_missing
        self._query = {**query, "group": scope.group}
        self._route = route
        self._token: str | None = None

    @property
    def is_done(self) -> bool:
        return not self._topics

    def read(self) -> Operation[dict[str, Any]]:
        """The page of a missing topic has no fields."""
        topic = self._topics[0]
        query = {**self._query, "page_token": self._token}
        page: dict[str, Any] = {}
        try:
            page = yield Request("GET", path(topic, "jobs", *self._route), query, expected_field="next_page_token")
        except NotFoundError as error:
            if not self._may_be_missing or error.code != "UNKNOWN_TOPIC" or error._is_stale:
                raise

        self.skipped += page.get("skipped", ())
        if page.get("stale"):
            self.skipped.append({"topic": topic, "reason": "the node that answered has no leader"})
        self._token = page.get("next_page_token") or None
        if self._token is None:
            self._topics.popleft()
        return page

    def check(self) -> None:
        if self.skipped:
            raise IncompleteSearchError(self.skipped)


def pages_of_jobs(scope: Scope, query: Mapping[str, object], *, include_messages: bool) -> Pages:
    """`query` is from `encode_query`."""
    listing = {"order": "newest", "limit": _PAGE_SIZE, "include_messages": str(include_messages).lower()}
    return Pages(scope, {**query, **listing})


def count_jobs(topic: str, *, group: str | None = None, **query: Unpack[JobQuery]) -> Operation[JobCount]:
    """The number of a group's jobs that match, by state and by error.

    Raises:
        IncompleteSearchError: Some jobs could not be searched.
    """
    return count(Scope([topic], group), encode_query(query))


def retry_jobs(topic: str, *, group: str | None = None, **options: Unpack[BulkOptions]) -> Operation[BulkResult]:
    """Runs all dead jobs that match again, each at most once. It leaves out those that die after its start.

    Without a condition, it needs `all=True`. A job that cannot be changed is in the result's `failed`.

    Raises:
        IncompleteSearchError: Some jobs could not be searched. The others are changed.
    """
    return Change("retry", options).apply(Scope([topic], group))


def cancel_jobs(topic: str, *, group: str | None = None, **options: Unpack[BulkCancelOptions]) -> Operation[BulkResult]:
    """Cancels all waiting jobs that match, and with `running` the running ones too. Otherwise like `retry_jobs`."""
    return Change("cancel", options).apply(Scope([topic], group))


def purge_jobs(topic: str, *, group: str | None = None, **options: Unpack[BulkOptions]) -> Operation[BulkResult]:
    """Purges all dead jobs that match, so that they cannot be retried. Otherwise like `retry_jobs`."""
    return Change("purge", options).apply(Scope([topic], group))


def count(scope: Scope, query: Mapping[str, object]) -> Operation[JobCount]:
    pages, result = Pages(scope, query, "count"), JobCount()
    states, errors = Counter[views.JobStateName](), Counter[str]()
    while not pages.is_done:
        if page := (yield from pages.read()):
            result.total += page["count"]
            result.other_errors += page.get("other_errors", 0)
            states.update(page["states"])
            errors.update({it["group"]: it["count"] for it in page.get("errors", ())})

    result.states, result.errors = dict(states), dict(errors.most_common())
    if pages.skipped:
        raise IncompleteSearchError(pages.skipped, result)
    return result


class Change:
    """One change of all matches. It checks its options before any request. `conditions` is as for `encode_query`."""

    def __init__(self, action: Action, options: Mapping[str, Any], conditions: Set[str] = _CONDITIONS) -> None:
        query = dict(options)
        is_all = _pop_flag(query, "all")
        self._action = action
        self._is_dry_run = _pop_flag(query, "dry_run")
        self._on_progress = query.pop("on_progress", None) or (lambda _: None)
        if not callable(self._on_progress) or inspect.iscoroutinefunction(self._on_progress):
            raise TypeError("on_progress must be a function that is not `async`")

        self._flags: dict[str, object] = {}
        allowed: tuple[str, ...] = ("dead",)
        if action == "cancel":
            running = _pop_flag(query, "running")
            if not isinstance(children := query.pop("children", None), bool | None):
                raise TypeError("children must be True or False")
            self._flags = {"running": running or None, "children": children}
            allowed = (*_WAITING, "running") if running else _WAITING

        self._query = {"state": ",".join(allowed)} | encode_query(query, conditions)
        if not (query or is_all):
            raise TypeError(f"{action}_jobs needs a condition, or `all=True` to {action} every job")
        if wrong := next((it for it in self._query["state"].split(",") if it not in allowed), None):
            remedy = "; pass `running=True`" if (action, wrong) == ("cancel", "running") else ""
            raise ValueError(f"cannot {action} jobs that are {wrong}{remedy}")

        self._result = BulkResult()
        self._skipped: list[views.Skipped] = []
        self._deferred: list[list[str]] = []
        """A cancel lists all of its batches first, because the search would miss a child that one of them cancels."""

    def apply(self, scope: Scope) -> Operation[BulkResult]:
        ends: dict[str, int] = {}
        for topic in scope.topics:
            pages = Pages(scope._replace(topics=[topic]), self._query, "count")
            while not pages.is_done:
                if (page := (yield from pages.read())).get("count"):
                    self._result.matched += page["count"]
                    ends[topic] = max(ends.get(topic, 0), page["newest_at_ms"])
            self._skipped += pages.skipped
        self._report()

        if not self._is_dry_run:
            for topic, until_ms in ends.items():
                yield from self._search_topic(scope._replace(topics=[topic]), until_ms)
            if self._action == "cancel":
                self._result.matched = sum(map(len, self._deferred))
            for ids in self._deferred:
                yield from self._change_batch(ids, scope.group)
        if self._skipped:
            raise IncompleteSearchError(self._skipped, self._result)
        return self._result

    def _search_topic(self, scope: Scope, until_ms: int) -> Operation[None]:
        """`until_ms` leaves out later jobs, and those that die again."""
        pages = pages_of_jobs(scope, self._query | {"until_ms": until_ms}, include_messages=False)
        while not pages.is_done:
            if found := (yield from pages.read()).get("jobs"):
                if not all("id" in job for job in found):
                    raise ForbiddenError(f"listing the jobs of {scope.topics[0]} needs the grant `read`")
                ids = [job["id"] for job in found]
                if self._action == "cancel":
                    self._deferred.append(ids)
                else:
                    yield from self._change_batch(ids, scope.group)
        self._skipped += [it for it in pages.skipped if it not in self._skipped]

    def _change_batch(self, ids: list[str], group: str | None) -> Operation[None]:
        result, pauses, delay = self._result, deque(_PAUSES), 0.0
        while ids:
            changes = yield from jobs.change_batch(self._action, ids, {"group": group, **self._flags}, delay)
            again = {it["id"] for it in changes if is_temporary(it["status"]) and it.get("outcome") == "refused"}
            if len(again) < len(ids):
                delay = 0
            elif pauses:
                delay = pauses.popleft()
            else:
                again.clear()

            result.changed += sum(it["status"] == 200 for it in changes)
            result.failed += [it for it in changes if it["status"] != 200 and it["id"] not in again]
            ids = [it for it in ids if it in again]
        # A job can enter a selected state after the count.
        result.matched = max(result.matched, result.changed + len(result.failed))
        self._report()

    def _report(self) -> None:
        self._on_progress(replace(self._result, failed=self._result.failed.copy()))


def encode_query(query: Mapping[str, object], conditions: Set[str] = _CONDITIONS) -> dict[str, Any]:
    """The parameters of a `JobQuery`. An app's `conditions` also have `task`, which selects topics instead."""
    encoded: dict[str, Any] = {}
    for name, value in query.items():
        if name not in conditions:
            known = ", ".join(sorted(conditions))
            raise TypeError(f"unknown option {name!r}; the conditions are {known}")
        # In a text, white space matches nearly every job.
        is_blank = name in ("text", "error") and isinstance(value, str) and value.isspace()
        if value in (None, "", [], ()) or is_blank:
            raise ValueError(f"{name} is empty; omit it to select jobs without that condition")

        match name:
            case "task":
                pass
            case "state":
                encoded["state"] = _encode_states(value)
            case "tags":
                encoded["tag"] = check_tags(value)
            case "since" | "until":
                encoded[f"{name}_ms"] = _encode_time(name, value)
            case _:
                check_str(name, value)
                encoded[name] = value

    if encoded.get("since_ms", 0) > encoded.get("until_ms", math.inf):
        raise ValueError("since is later than until")
    return encoded


def _encode_states(value: Any) -> str:
    states, known = value if isinstance(value, list | tuple) else [value], get_args(views.JobStateName)
    for state in states:
        if state not in known:
            raise ValueError(f"unknown state {state!r}; the states are {', '.join(known)}")
    return ",".join(dict.fromkeys(states))


def _encode_time(name: str, value: object) -> int:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise TypeError(f"{name} must be a datetime with a time zone, as in `datetime.now(UTC) - timedelta(hours=1)`")
    return max(round(value.timestamp() * 1_000_000) // 1000, 0)


def _pop_flag(options: dict[str, Any], name: str) -> bool:
    if not isinstance(value := options.pop(name, False), bool):
        raise TypeError(f"{name} must be True or False")
    return value
