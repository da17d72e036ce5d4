"""Django's tasks framework: `django.tasks`, or its backport `django_tasks`, whose modules have the same names."""

from typing import TYPE_CHECKING

import django
from django.conf import settings

if TYPE_CHECKING or (django.VERSION >= (6,) and "django_tasks" not in settings.INSTALLED_APPS):
    from django.tasks import base, exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.utils.json import normalize_json
else:
    from django_tasks import base, exceptions, signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.utils import normalize_json

__all__ = ["BaseTaskBackend", "base", "exceptions", "normalize_json", "signals", "task_backends"]
