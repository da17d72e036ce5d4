"""Finds the app of a row, and so its broker. Only a process that has imported the row's task can send it."""

from typing import NamedTuple

from ...tasks._definition import Definition
from ...tasks._registry import Registry


class Route(NamedTuple):
    registry: Registry
    task: Definition


_used: dict[tuple[str, str], Route] = {}
"""Those through which this process has enqueued, by backend and topic."""


def add(registry: Registry, task: Definition) -> None:
    """Raises if the row of a job could not say which broker it is for."""
    if (used := _used.get((registry.backend, task.name))) and used.task is task:
        return

    rivals = [it for it in Registry.all() if not it.backend and it.find(task.name)]
    if not registry.backend and any(_urls(it) != _urls(registry) for it in rivals):
        problem = "two apps with different brokers have this task, so a job in a transaction could reach the wrong one"
        raise ValueError(f"{task.name}: {problem}; give one app another name")
    _used[registry.backend, task.name] = Route(registry, task)


def known() -> dict[tuple[str, str], Route]:
    """By backend and topic."""
    tasks = (Route(registry, task) for registry in Registry.all() for task in registry.all_tasks())
    former = {
        (registry.backend, topic): Route(registry, registry.definitions[name])
        for registry in Registry.all()
        for topic, name in registry.former_topics.items()
    }
    return former | {(it.registry.backend, it.task.name): it for it in tasks} | _used


def _urls(registry: Registry) -> set[str] | None:
    return set(registry._given._nodes.urls) if registry._given else None
