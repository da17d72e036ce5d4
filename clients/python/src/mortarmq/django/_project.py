"""Keeps two projects from running each other's jobs, since both would have the topic `django.default`.

The workers of a project declare its name as their app. The broker keeps that with each topic, also while they are down.
"""

import os
import re
import zlib
from collections.abc import Iterable
from contextlib import suppress

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import DEFAULT_DB_ALIAS

from .._operations import Operation, segment
from .._retry import Request
from ..errors import ConflictError, NotFoundError

DEFAULT_PREFIX = "django."


def app_name(alias: str) -> str:
    """Each backend is an app of its own, because a worker removes the options of the tasks that its app lacks."""
    database = settings.DATABASES.get(DEFAULT_DB_ALIAS, {}).get("NAME", "")
    return f"django.{_package()}.{_digest(database)}.{_digest(alias)}"


def check_topics(name: str, topics: Iterable[str]) -> Operation[None]:
    """Raises if the workers of another project have declared one of the topics."""
    for topic in topics:
        other = ""
        with suppress(NotFoundError):
            other = (yield Request("GET", f"/tasks/{segment('task', topic)}"))["app"] or ""

        if other.startswith("django.") and other.split(".")[:3] != name.split(".")[:3]:
            package = other.split(".")[1]
            difference = "another database" if package == _package() else f"its settings in the package {package}"
            error = ConflictError(f"the topic {topic} belongs to a Django project with {difference}")
            error.remedy = (
                f'In the OPTIONS of TASKS, set a prefix of your own, such as `"topic_prefix": "{_package()}."`, which '
                f'leaves the waiting jobs behind. To keep these topics, set `"topic_prefix": "{DEFAULT_PREFIX}"`.'
            )
            raise error


def _package() -> str:
    """The same for `mysite.settings.web` and `mysite.settings.worker`."""
    package, dot, _ = os.environ.get(ENVIRONMENT_VARIABLE, "").partition(".")
    return re.sub(r"[^A-Za-z0-9_]", "_", package)[:32] if dot else "settings"


def _digest(value: object) -> str:
    return f"{zlib.crc32(os.fsencode(str(value))):08x}"
