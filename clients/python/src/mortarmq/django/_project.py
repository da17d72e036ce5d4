"""Keeps two projects from running each other's jobs, since both would have the topic `django.default`.

The workers of a project declare its name as their app. The broker keeps that with each topic, also while they are down.
A worker or producer of another project reads it there, and is refused. A job can be older than the first declaration,
so it also names its project.
"""

import os
import re
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import DEFAULT_DB_ALIAS

from .._operations import Operation, segment
from .._retry import Request
from ..errors import ConflictError, NotFoundError, Reject

DEFAULT_PREFIX = "django."
_HEADER = "django-project"
_APP_NAME = re.compile(r"django\.(\w+)\.(\w{8})\.\w{8}\.(\w{8})")


class Project:
    """The project of one backend. `prefix` is its `topic_prefix`. Projects with the same one have asked to share."""

    def __init__(self, alias: str, prefix: str | None, queues: Iterable[str]) -> None:
        self._name = f"{_package()}.{_digest(_database())}"
        self._prefix = prefix
        used = DEFAULT_PREFIX if prefix is None else prefix
        self._queues = {used + queue for queue in queues}
        """Their topics. A task under `@app().task` is no queue, and its topic has no prefix."""
        self.app_name = f"django.{self._name}.{_digest(alias)}.{_digest(used)}"
        """Each backend is an app of its own, because a worker removes the options of the tasks that its app lacks."""

    def headers(self, topic: str) -> dict[str, str]:
        """Those of a new job. A prefix takes the place of the project's name, unless the topic already has it."""
        if self._prefix is None:
            return {_HEADER: self._name}
        is_shared = topic in self._queues or self._prefix == DEFAULT_PREFIX
        return {} if is_shared else {_HEADER: f"topic_prefix={self._prefix}"}

    def is_foreign(self, topic: str, headers: Mapping[str, str]) -> bool:
        """A job that names no project, such as one of a schedule, belongs to any."""
        return any(headers.get(name, own) != own for name, own in self.headers(topic).items())

    def check_job(self, topic: str, headers: Mapping[str, str]) -> None:
        """Raises `Reject` for a job of another project."""
        if not self.is_foreign(topic, headers):
            return

        if topic in self._queues:
            package = headers[_HEADER].partition(".")[0]
            sender = f"a Django project with {_difference(package, _package())}"
            remedy = f'In that project\'s OPTIONS of TASKS, set a prefix such as `"topic_prefix": "{package}."`'
        else:
            sender = "another Django project, or from another topic_prefix"
            remedy = "In that project, give the task a name of its own"
        raise Reject(
            f"this job is from {sender}. {remedy}, and enqueue it again. If it is this project, "
            f'set `"topic_prefix": "{DEFAULT_PREFIX}"`, and retry the job'
        )

    def check_topics(self, tasks: Iterable[str]) -> Operation[None]:
        """Raises if the workers of another project have declared a task that this process serves or enqueues."""
        _, own_package, own_database, _, own_prefix = self.app_name.split(".")
        for topic in tasks:
            other = ""
            with suppress(NotFoundError):
                other = (yield Request("GET", f"/tasks/{segment('task', topic)}"))["app"] or ""
            if not (match := _APP_NAME.fullmatch(other)):
                continue

            package, database, prefix = match.groups()
            is_other = self._prefix is None and (package, database) != (own_package, own_database)
            if topic in self._queues and is_other:
                difference = _difference(package, own_package)
                error = ConflictError(f"the topic {topic} belongs to a Django project with {difference}")
                error.remedy = (
                    f'In the OPTIONS of TASKS, set a prefix of your own, such as `"topic_prefix": "{own_package}."`, '
                    "which leaves the waiting jobs behind. "
                    f'To keep these topics, set `"topic_prefix": "{DEFAULT_PREFIX}"`.'
                )
                raise error
            if topic not in self._queues and (is_other or prefix != own_prefix):
                owner = "another Django project, or to another topic_prefix"
                error = ConflictError(f"the topic {topic} belongs to {owner}")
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
