"""Keeps two projects from running each other's jobs, since both would have the topic `django.default`.

The workers of a project declare its name as their app. The broker keeps that with each topic, also while they are down.
"""

import os
import re
import zlib
from collections.abc import Collection, Iterable
from contextlib import suppress

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import DEFAULT_DB_ALIAS

from .._operations import Operation, segment
from .._retry import Request
from ..errors import ConflictError, NotFoundError

DEFAULT_PREFIX = "django."
_APP_NAME = re.compile(r"django\.(\w+)\.(\w{8})\.\w{8}\.(\w{8})")


def app_name(alias: str, prefix: str) -> str:
    """Each backend is an app of its own, because a worker removes the options of the tasks that its app lacks."""
    database = settings.DATABASES.get(DEFAULT_DB_ALIAS, {}).get("NAME", "")
    return f"django.{_package()}.{_digest(database)}.{_digest(alias)}.{_digest(prefix)}"


def check_topics(name: str, queues: Collection[str], tasks: Iterable[str], *, has_prefix: bool) -> Operation[None]:
    """Raises if the workers of another project have declared one of the topics.

    Args:
        tasks: Those that the worker serves. A task under `@app().task` is no queue, and its topic has no prefix.
        has_prefix: Whether `topic_prefix` is set. Projects with the same one have asked to share their topics.
    """
    _, own_package, own_database, _, own_prefix = name.split(".")
    for topic in tasks:
        other = ""
        with suppress(NotFoundError):
            other = (yield Request("GET", f"/tasks/{segment('task', topic)}"))["app"] or ""
        if not (match := _APP_NAME.fullmatch(other)):
            continue

        package, database, prefix = match.groups()
        is_foreign = not has_prefix and (package, database) != (own_package, own_database)
        if topic in queues and is_foreign:
            difference = "another database" if package == own_package else f"its settings in the package {package}"
            error = ConflictError(f"the topic {topic} belongs to a Django project with {difference}")
            error.remedy = (
                f'In the OPTIONS of TASKS, set a prefix of your own, such as `"topic_prefix": "{own_package}."`, which '
                f'leaves the waiting jobs behind. To keep these topics, set `"topic_prefix": "{DEFAULT_PREFIX}"`.'
            )
            raise error
        if topic not in queues and (is_foreign or prefix != own_prefix):
            error = ConflictError(f"the topic {topic} belongs to another Django project, or to another topic_prefix")
            error.remedy = (
                f'Give the task a name of its own, as in `@app().task(name="{own_package}.{topic}")`. '
                "If this project has changed its prefix, delete that topic once its jobs have run."
            )
            raise error


def _package() -> str:
    """The same for `mysite.settings.web` and `mysite.settings.worker`."""
    package, dot, _ = os.environ.get(ENVIRONMENT_VARIABLE, "").partition(".")
    return re.sub(r"[^A-Za-z0-9_]", "_", package)[:32] if dot else "settings"


def _digest(value: object) -> str:
    return f"{zlib.crc32(os.fsencode(str(value))):08x}"
