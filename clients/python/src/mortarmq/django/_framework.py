"""Django's tasks framework under one set of names: `django.tasks`, or the backport `django_tasks` of Wagtail sites."""

import re
import sys
from importlib import metadata
from typing import TYPE_CHECKING

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

MIN_PRIORITY = -100
MAX_PRIORITY = 100


def _check_backport() -> None:
    installed = metadata.version("django-tasks")
    if [int(part) for part in re.findall(r"\d+", installed)] < [0, 12]:
        problem = f"mortarmq needs django-tasks 0.12 or later, and {installed} is installed"
        raise ImproperlyConfigured(f"{problem}; run `pip install 'django-tasks>=0.12'`")


if TYPE_CHECKING or "django_tasks" not in settings.INSTALLED_APPS:
    from django.tasks import TaskResultStatus as Status
    from django.tasks import base, exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.exceptions import TaskResultDoesNotExist as ResultDoesNotExist
    from django.utils.json import normalize_json

    # A library may use the backport all the same. Its decorator then creates Django's tasks.
    if "django_tasks" in sys.modules:
        _check_backport()
else:
    _check_backport()
    from django_tasks import TaskResultStatus as Status
    from django_tasks import base, exceptions, signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.exceptions import TaskResultDoesNotExist as ResultDoesNotExist
    from django_tasks.utils import normalize_json

READY = Status.READY
SUCCESSFUL = Status.SUCCESSFUL
RUNNING = Status.RUNNING
FAILED = Status.FAILED

__all__ = ["BaseTaskBackend", "ResultDoesNotExist", "base", "exceptions", "normalize_json", "signals", "task_backends"]
