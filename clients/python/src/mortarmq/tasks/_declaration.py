"""Describes an app to the broker, which then applies its settings and schedules. There is no I/O here."""

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from .._dispatcher.protocol import Declaration
from .._operations.schedules import encode_schedule
from .._signatures import signature_of
from ..message import Outgoing
from ._definition import Definition
from ._registry import Registry
from ._storage import wrap

_SOURCE_BYTES_MAX = 200
"""The broker's limit."""
_SCHEDULE_KEY = "schedule"
"""Makes the scheduled jobs of an ordered task run one at a time."""


def declaration_of(
    registry: Registry, served: Sequence[Definition], *, entry: str = "__main__", sets_schedules: bool = True
) -> Declaration:
    """`entry` is the module whose import has defined the tasks."""
    declaration: Declaration = {
        "tasks": [_describe(registry, task, sets_schedules=sets_schedules) for task in served],
        "other_tasks": sorted(registry.definitions.keys() - {task.name for task in served}),
        "create_topics": True,
    }
    if registry.declared_name:
        declaration["app"] = registry.declared_name
    if not sets_schedules:
        declaration["skip_schedules"] = True
    elif origin := _origin(registry, entry):
        declaration["origin"] = origin.encode(errors="replace")[-_SOURCE_BYTES_MAX:].decode(errors="ignore")
    return declaration


def _origin(registry: Registry, entry: str) -> str | None:
    """Tells this program from others with the same app name, or without one. Django finds its tasks from any module."""
    if registry.name and not registry.backend:
        return _module_name(entry)
    if not registry.is_local_only:
        return None

    function = next(iter(registry.definitions.values())).function
    package = _module_name(getattr(function, "__module__", None) or "").partition(".")[0]
    module = sys.modules.get(package) or sys.modules["__main__"]
    places = [*getattr(module, "__path__", ()), getattr(module, "__file__", None) or "."]
    return str(Path(places[0]).resolve().parent)


def _module_name(name: str) -> str:
    """The worker command would import a script under the name of its file."""
    if name != "__main__":
        return name
    main = sys.modules[name]
    return main.__spec__.name if main.__spec__ else Path(getattr(main, "__file__", name)).stem


def _describe(registry: Registry, task: Definition, *, sets_schedules: bool) -> dict[str, object]:
    settings = dict(task.settings)
    fields: dict[str, object] = {"topic": task.name, "source": _source(task.function), "settings": settings}
    # Converting a default runs the application's validators, which only a derived key has a reason for.
    fields["terms"] = task.terms.to_declare(task.key_defaults if task.terms.is_unique else {})
    if "max_priority" in settings:
        fields["max_priority"] = settings.pop("max_priority")
    if sets_schedules and "cron" in task.options:
        fields["schedule"] = _schedule(task)
    if task.dead_handlers or registry.dead_handlers:
        fields["on_dead"] = True
    return fields


def _schedule(task: Definition) -> dict[str, object]:
    payload = task.codec.encode_arguments((), task.options.get("cron_arguments", {}))
    shared_key = _SCHEDULE_KEY if task.terms.is_ordered else None
    key = task.derived_key(payload) if task.terms.is_unique else shared_key
    # The arguments stay out of the store, whose expiry would break the schedule.
    message = Outgoing(wrap(payload), key=key, headers=task.terms.headers(task.name, key))
    return encode_schedule(message, cron=task.options["cron"], time_zone=task.options.get("time_zone", "UTC"))


def _source(function: Callable[..., object]) -> str:
    """Lets the broker warn if two apps without a name declare one topic."""
    module = _module_name(getattr(function, "__module__", None) or "")
    name = getattr(function, "__qualname__", type(function).__qualname__)
    text = f"{module}.{name}({', '.join(signature_of(function).parameters)})"
    return text.encode(errors="replace")[:_SOURCE_BYTES_MAX].decode(errors="ignore")
