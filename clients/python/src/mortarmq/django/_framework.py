"""Django's tasks framework under one set of names: `django.tasks`, or a release of its backport `django_tasks`."""

import re
import sys
from importlib import import_module, metadata
from typing import TYPE_CHECKING

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

MIN_PRIORITY = -100
MAX_PRIORITY = 100


def _require_backport(oldest: int, alternative: str = "") -> None:
    try:
        installed = metadata.version("django-tasks")
    except metadata.PackageNotFoundError:
        installed = "none"

    if [int(part) for part in re.findall(r"\d+", installed)] < [0, oldest]:
        problem = f"mortarmq needs django-tasks 0.{oldest} or later, and {installed} is installed"
        raise ImproperlyConfigured(f"{problem}; run `pip install 'django-tasks>=0.{oldest}'`{alternative}")


if TYPE_CHECKING or (django.VERSION >= (6,) and "django_tasks" not in settings.INSTALLED_APPS):
    from django.tasks import TaskResultStatus as Status
    from django.tasks import base, exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.exceptions import TaskResultDoesNotExist as ResultDoesNotExist
    from django.utils.json import normalize_json

    # A library may use the backport all the same. Its decorator then creates Django's tasks, which old ones cannot do.
    if "django_tasks" in sys.modules:
        _require_backport(10, ", or add django_tasks to INSTALLED_APPS")
else:
    _require_backport(7)
    import django_tasks
    from django_tasks import exceptions, signals
    from django_tasks.backends.base import BaseTaskBackend

    if hasattr(django_tasks, "task_backends"):
        from django_tasks import TaskResultStatus as Status
        from django_tasks import base, task_backends
        from django_tasks.exceptions import TaskResultDoesNotExist as ResultDoesNotExist
        from django_tasks.utils import normalize_json
    else:
        # The names before 0.9. Importing `signal_handlers` turns on the logging that later releases have in `signals`.
        from django_tasks import ResultStatus as Status
        from django_tasks import signal_handlers  # noqa: F401
        from django_tasks import tasks as task_backends
        from django_tasks.exceptions import ResultDoesNotExist
        from django_tasks.utils import json_normalize as normalize_json

        base = import_module("django_tasks.task")

READY = Status.__members__.get("NEW") or Status.READY
SUCCESSFUL = Status.__members__.get("SUCCEEDED") or Status.SUCCESSFUL
RUNNING = Status.RUNNING
FAILED = Status.FAILED

__all__ = ["BaseTaskBackend", "ResultDoesNotExist", "base", "exceptions", "normalize_json", "signals", "task_backends"]
