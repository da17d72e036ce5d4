"""Checks the options of a job, and turns them into those of its message. There is no I/O here."""

import time
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from .._durations import seconds
from .._tags import tag_headers
from ..message import check_str, log
from ._definition import Definition


def check_options(task: Definition, options: Mapping[str, Any]) -> None:
    if "run_at" in options:
        if not isinstance(run_at := options["run_at"], datetime):
            raise TypeError(f"run_at must be a datetime, not {type(run_at).__name__}")
        if run_at.utcoffset() is None:
            raise ValueError("run_at must have a time zone, as in `datetime.now(UTC)`")
        if "delay" in options:
            raise TypeError("pass run_at or delay, not both")

    if "immediate" in options and "database" in options:
        raise TypeError("pass immediate or database, not both")

    for name in ("delay", "ttl"):
        if name in options and (value := seconds(name, options[name])) < 0:
            raise ValueError(f"{task.name}: {name} must be at least 0 seconds, not {value:g}")

    # The terms of a remote need a request, so they are checked with its first job.
    if not task.is_remote:
        task.terms.check(task.name, options)
    if "unique_key" in options:
        check_str("unique_key", options["unique_key"])
        if not options["unique_key"]:
            raise ValueError(f"{task.name}: an empty key supersedes no job; omit it to derive one from the arguments")

    if "key" in options and not (task.terms.is_fair or task.terms.is_ordered or task.has_warned_of_key):
        task.has_warned_of_key = True
        log.warning("%s: jobs of one key run in parallel, because the task does not have ordered=True", task.name)


def job_options(task: Definition, given: Mapping[str, Any], payload: Mapping[str, object]) -> dict[str, Any]:
    """Adds the key, the delay and the headers that the task implies."""
    terms, options = task.terms, dict(given)
    terms.check(task.name, options)
    if problem := terms.missing_key(task.name, options.get("key")):
        raise TypeError(problem)

    if task.project:
        options["headers"] = {**options.get("headers", {}), **task.project.headers(task.name)}
    if terms.is_unique:
        options["key"] = options.pop("unique_key", None) or task.derived_key(payload)
        options.setdefault("delay", terms.debounce)
    if key := options.get("key"):
        options["headers"] = {**options.get("headers", {}), **terms.headers(task.name, key)}
    return options


def publish_options(given: Mapping[str, Any]) -> dict[str, Any]:
    """The options of a job, with a delay from now in place of `run_at`, and a header in place of `tags`."""
    options = dict(given)
    options.pop("database", None)
    options.pop("immediate", None)
    if run_at := options.pop("run_at", None):
        options["delay"] = delay_until(run_at)
    if tags := options.pop("tags", None):
        options["headers"] = {**options.get("headers", {}), **tag_headers(tags)}
    return options


def delay_until(run_at: datetime) -> timedelta:
    return timedelta(seconds=max(run_at.timestamp() - time.time(), 0))
