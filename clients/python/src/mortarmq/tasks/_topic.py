"""Creates the topic of a task, and checks that an existing one suits it."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from .. import _operations as operations
from .. import views
from .._operations import Operation, blocking
from .._operations.settings import check_existing
from .._retry import TRANSIENT, Request
from ..errors import ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from ..message import log
from ._definition import Definition
from ._remote import Remote
from ._storage import Blobs

_PRESET: views.Preset = "jobs"
_REFRESH_TIMEOUT = 6.0
"""A node has a third of it to respond."""
_REFRESH_RETRY_FOR = 0.25
"""Lets a request pass the nodes that are down. A job for an outbox must not wait for the end of an outage."""


def ensure_topic(task: Definition, priority: int = 0) -> Operation[views.Topic]:
    """Changes no existing topic. It reads before it creates, so that an existing one needs no `create` grant."""
    try:
        topic = yield from operations.get_topic(task.name)
    except NotFoundError:
        topic = yield from _create(task)
    return _accept(task, topic, priority)


def read_terms(task: Definition, options: Mapping[str, Any], *, refreshes: bool = True) -> Operation[None]:
    """Precedes `job_options` for a remote, and sends nothing for any other task.

    Args:
        refreshes: Whether to read terms again that are only old.
    """
    if not isinstance(task, Remote):
        return
    if task.has_seen_topic and not _is_refused(task, options):
        if refreshes:
            yield from refresh_terms(task)
    else:
        # A worker may have declared the missing option a moment ago.
        yield from ensure_topic(task)


def refresh_terms(task: Remote) -> Operation[None]:
    """Reads the terms again if they are old. In an outage, it keeps them."""
    if not task.has_old_terms:
        return

    give_up_at = time.monotonic() + _REFRESH_RETRY_FOR
    request = Request("GET", operations.path(task.name), timeout=_REFRESH_TIMEOUT)
    request.is_abandoned = lambda: time.monotonic() > give_up_at
    try:
        _accept(task, (yield request), 0)
    except NotFoundError:
        yield from ensure_topic(task)
    except TRANSIENT:
        task.read_at = time.monotonic()


def prepare_for_jobs(task: Definition, priority: int, blobs: Blobs | None = None) -> Operation[None]:
    """Precedes jobs, and puts their arguments into the store. Only the first job that needs them sends requests."""
    if task.topic_max_priority is None or priority > task.topic_max_priority:
        if task.project:
            yield from task.project.check_topics([task.name])
        yield from ensure_topic(task, priority)
    if blobs:
        yield from check_no_schema(task)
        yield from blocking(task.storage.put, blobs)


def check_no_schema(task: Definition) -> Operation[None]:
    """Precedes a job whose arguments are in the store, because a schema would check only their reference."""
    if task.topic_has_schema and (yield from ensure_topic(task))["schema_version"]:
        error = ConflictError(f"the topic {task.name} has a schema, which cannot check arguments that are in a store")
        error.code = "SCHEMA_REFUSED"
        error.remedy = f"Keep the arguments within the app's inline_bytes, which is {task.storage.inline_bytes}."
        raise error


def store[T](
    task: Definition, priority: int, publish: Callable[[], Operation[T]], blobs: Blobs | None = None
) -> Operation[T]:
    """Also creates the topic again if it has been deleted since this process saw it."""
    yield from prepare_for_jobs(task, priority, blobs)
    try:
        return (yield from publish())
    except NotFoundError:
        yield from ensure_topic(task, priority)
        return (yield from publish())
    except InvalidRequestError as error:
        if error.code == "TOO_LARGE" and task.storage.store is None:
            error.remedy = "Give the app a `store` for larger arguments."
        raise


def _is_refused(task: Remote, options: Mapping[str, Any]) -> bool:
    with suppress(TypeError, ValueError):
        task.terms.check(task.name, options)
        return False
    return True


def _accept(task: Definition, topic: views.Topic, priority: int) -> views.Topic:
    if (preset := topic["preset"]) != _PRESET:
        error = ConflictError(f"the topic {task.name} has the preset {preset}, so it belongs to no task")
        error.code = "TOPIC_EXISTS_MISMATCH"
        error.remedy = f"Give the task another name, or delete the topic. A task's topic has the preset {_PRESET}."
        raise error
    if priority > topic.get("max_priority", 0):
        check_existing(topic, {"max_priority": task.settings.get("max_priority", priority)})

    task.note_topic(topic)
    return topic


def _create(task: Definition) -> Operation[views.Topic]:
    try:
        topic = yield from operations.create_topic(task.name, exist_ok=True, preset=_PRESET, **task.settings)
    except ForbiddenError as error:
        settings = "".join(f" --set {key}={str(value).lower()}" for key, value in task.settings.items())
        command = f"mortarmq topics create {task.name} --preset {_PRESET}{settings}"
        error.remedy = f"The task has no topic yet: use credentials with the `create` grant, or run `{command}`."
        raise
    except InvalidRequestError as error:
        error.remedy = f"Correct the options of the task {task.name}."
        raise

    log.info("%s: created its topic", task.name)
    return topic
