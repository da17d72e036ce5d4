"""Keeps two projects from running each other's jobs, since both would have the topic `django.default`.

The workers of a project declare its name as their app. The broker keeps that with each topic, also while they are down.
A worker or producer of another project reads it there, and is refused. A job can be older than the first declaration,
so it also names its project.
"""

import os
import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import DEFAULT_DB_ALIAS

from .._operations import Operation, segment
from .._retry import Request
from ..errors import ConflictError, NotFoundError, Reject

DEFAULT_PREFIX = "django."
_HEADER = "django-project"
_APP_NAME = re.compile(r"django\.(\w+)\.(\w{8})\.\w{8}\.(\w{8})")


def app_name(alias: str, prefix: str) -> str:
    """Each backend is an app of its own, because a worker removes the options of the tasks that its app lacks."""
    return f"django.{_package()}.{_digest(_database())}.{_digest(alias)}.{_digest(prefix)}"


def headers_of(name: str) -> dict[str, str]:
    """The headers that name the project of an app in its jobs."""
    return {_HEADER: ".".join(name.split(".")[1:3])}


def check_job(own: Mapping[str, str], headers: Mapping[str, str]) -> None:
    """Raises `Reject` for a job of another project. `own` is from `headers_of`, or empty with a `topic_prefix`."""
    if is_foreign(own, headers):
        package = headers[_HEADER].partition(".")[0]
        raise Reject(
            f"this job is from a Django project with {_difference(package, _package())}. In that project's OPTIONS of "
            f'TASKS, set a prefix such as `"topic_prefix": "{package}."`, and enqueue it again. If it is this project, '
            f'set `"topic_prefix": "{DEFAULT_PREFIX}"`, and retry the job'
        )


def is_foreign(own: Mapping[str, str], headers: Mapping[str, str]) -> bool:
    """A job that names no project, such as one of a schedule, belongs to any."""
    return _HEADER in own and _HEADER in headers and own[_HEADER] != headers[_HEADER]


def check_topics(name: str, queues: Collection[str], tasks: Iterable[str], *, has_prefix: bool) -> Operation[None]:
    """Raises if the workers of another project have declared one of the topics.

    Args:
        tasks: Those that a worker serves, or a producer enqueues.
            A task under `@app().task` is no queue, and its topic has no prefix.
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
        is_other = not has_prefix and (package, database) != (own_package, own_database)
        if topic in queues and is_other:
            difference = _difference(package, own_package)
            error = ConflictError(f"the topic {topic} belongs to a Django project with {difference}")
            error.remedy = (
                f'In the OPTIONS of TASKS, set a prefix of your own, such as `"topic_prefix": "{own_package}."`, which '
                f'leaves the waiting jobs behind. To keep these topics, set `"topic_prefix": "{DEFAULT_PREFIX}"`.'
            )
            raise error
        if topic not in queues and (is_other or prefix != own_prefix):
            error = ConflictError(f"the topic {topic} belongs to another Django project, or to another topic_prefix")
            error.remedy = (
                f'Give the task a name of its own, as in `@app().task(name="{own_package}.{topic}")`. '
                "If this project has changed its prefix, delete that topic once its jobs have run."
            )
            raise error


def _difference(package: str, own_package: str) -> str:
    return "another database" if package == own_package else f"its settings in the package {package}"


def _database() -> str:
    """The same for all paths to one file of SQLite."""
    entry = settings.DATABASES.get(DEFAULT_DB_ALIAS, {})
    name = str(entry.get("NAME", ""))
    is_path = "sqlite" in entry.get("ENGINE", "") and not name.startswith((":memory:", "file:"))
    return os.path.realpath(name) if is_path else name


def _package() -> str:
    """The same for `mysite.settings.web` and `mysite.settings.worker`."""
    package, dot, _ = os.environ.get(ENVIRONMENT_VARIABLE, "").partition(".")
    return re.sub(r"[^A-Za-z0-9_]", "_", package)[:32] if dot else "settings"


def _digest(value: object) -> str:
    return f"{zlib.crc32(os.fsencode(str(value))):08x}"
