"""Finds the tasks that the project declares. A message only selects among them, and cannot name a module to import."""

import importlib
import sys
from collections.abc import Iterable
from typing import Any

from django.conf import settings
from django.utils.module_loading import autodiscover_modules

from ._framework import base

_tasks: dict[str, base.Task[..., Any]] = {}


def declare(task: base.Task[..., Any]) -> None:
    """Keeps the task that the decorator has returned, and not the copies that `using` creates."""
    known = _tasks.get(task.module_path)
    if known is None or known.func is not task.func:
        _tasks[task.module_path] = task


def find(path: str) -> base.Task[..., Any] | None:
    if task := _tasks.get(path):
        return task

    # A task of another backend can be enqueued here with `using(backend=...)`.
    module_name, _, name = path.rpartition(".")
    found = getattr(sys.modules.get(module_name), "__dict__", {}).get(name)
    return found if isinstance(found, base.Task) else None


def import_modules(names: Iterable[str]) -> None:
    """Imports the `tasks` module of every installed app, whatever the views import, and the given modules."""
    autodiscover_modules("tasks")
    if urls := getattr(settings, "ROOT_URLCONF", None):
        importlib.import_module(urls)
    for name in names:
        importlib.import_module(name)
