"""Confines a search, a count or a change of many jobs to the tasks of one app."""

from collections.abc import Mapping, Sequence
from typing import Any

from .._dispatcher.protocol import GROUP
from .._operations import Operation, search
from .._retry import Request
from ..search import BulkCancelOptions, BulkOptions, BulkResult, JobCount, JobQuery
from ._registry import Registry
from .listing import ListedJob, listed
from .task import Enqueuer

type _Task = str | Enqueuer[..., Any]

_PAGE_SIZE = 1000


class AppJobQuery(JobQuery, total=False):
    task: _Task | Sequence[_Task]
    """Tasks, or their names with or without that of the app. An app without a name takes any task's full name."""


class AppBulkOptions(AppJobQuery, BulkOptions): ...


class AppBulkCancelOptions(AppJobQuery, BulkCancelOptions): ...


def find(registry: Registry, query: Mapping[str, Any]) -> Operation[search.Pages]:
    encoded = search.encode_query(query, AppJobQuery.__optional_keys__)
    return search.pages_of_jobs((yield from _scope(registry, query)), encoded, include_messages=True)


def found(registry: Registry, view: Any) -> Operation[ListedJob[Any]]:
    task = registry.find(view["topic"])
    return listed(view, registry, task.codec if task else None)


def count(registry: Registry, query: Mapping[str, Any]) -> Operation[JobCount]:
    encoded = search.encode_query(query, AppJobQuery.__optional_keys__)
    return (yield from search.count((yield from _scope(registry, query)), encoded))


def change(registry: Registry, action: search.Action, options: Mapping[str, Any]) -> Operation[BulkResult]:
    checked = search.Change(action, options, AppJobQuery.__optional_keys__)
    return (yield from checked.apply((yield from _scope(registry, options))))


def _scope(registry: Registry, query: Mapping[str, Any]) -> Operation[search.Scope]:
    if "task" in query:
        topics = yield from _chosen_tasks(registry, query["task"])
    else:
        # Without a name, only the code says which tasks are the app's.
        topics = {task.name for task in registry.all_tasks()}
        if registry.name:
            topics |= yield from _tasks_in_broker(registry)
    if not topics and not registry.name:
        raise ValueError("an app without a name searches only the tasks that it defines; import them, or pass `task`")

    if registry.project:
        yield from registry.project.check_topics(topics)
    return search.Scope(sorted(topics), GROUP, may_be_missing=True)


def _chosen_tasks(registry: Registry, given: object) -> Operation[set[str]]:
    own, topics = {task.name for task in registry.all_tasks()}, set()
    for task in given if isinstance(given, list | tuple) else [given]:
        if isinstance(task, Enqueuer):
            names = [task.name]
        elif isinstance(task, str):
            names = [task, f"{registry.name}.{task}"] if registry.name else [task]
        else:
            raise TypeError(f"task must be a task or its name, not {type(task).__name__}")

        if own.isdisjoint(names):
            own |= yield from _tasks_in_broker(registry)
        if own.isdisjoint(names):
            raise ValueError(f"the app has no task named {names[0]!r}")
        topics.add(next(name for name in names if name in own))
    return topics


def _tasks_in_broker(registry: Registry) -> Operation[set[str]]:
    """All, for an app without a name. Otherwise a prefix is not enough: `shop.eu.mail` can belong to `shop.eu`."""
    prefix = f"{registry.name}." if registry.name else ""
    own, offset = set(), 0
    while True:
        query = {"search": prefix or None, "offset": offset, "limit": _PAGE_SIZE}
        page = yield Request("GET", "/tasks", query, expected_field="tasks")
        for task in page["tasks"]:
            name, app = task["name"], task["app"]
            is_own = app == registry.declared_name if app else "." not in name[len(prefix) :]
            if not registry.declared_name or (name.startswith(prefix) and is_own):
                own.add(name)
        if (offset := offset + _PAGE_SIZE) >= page["total"]:
            return own
