"""Creates the topic of a task, and gives it the settings and the schedule that the decorator names."""

from collections.abc import Mapping
from contextlib import suppress

from .. import _operations as operations
from .. import views
from .._operations import Operation, schedules
from .._operations.settings import check_existing
from .._retry import upgrade_remedy
from ..errors import ForbiddenError, InvalidRequestError, NotFoundError, OutcomeUnknownError
from ..message import log
from ._definition import GROUP, Definition
from ._keep_latest import check_for_worker

_PRESET: views.Preset = "jobs"
_SCHEDULE = "task"


def ensure_topic(task: Definition, priority: int = 0) -> Operation[views.Topic]:
    """Changes no existing topic. It reads before it creates, so that an existing one needs no `create` grant."""
    try:
        topic = yield from operations.get_topic(task.name)
    except NotFoundError:
        topic = yield from _create(task)

    if priority > (highest := topic.get("max_priority", 0)):
        _check_priorities(task, topic)
    if (preset := topic.get("preset")) != _PRESET and task.topic_max_priority is None:
        log.warning(
            "%s: the topic has the preset %s, not %s, so its order, retries and retention may differ; "
            "if it belongs to something else, give the task another name",
            task.name,
            preset,
            _PRESET,
        )

    task.topic_max_priority = highest
    task.has_checked_keep_latest = False
    return topic


def configure_topic(task: Definition) -> Operation[None]:
    """Applies the settings of the decorator."""
    topic = yield from ensure_topic(task)
    _check_priorities(task, topic)
    yield from check_for_worker(task, topic)

    current: views.Topic | views.Group = topic
    # The first consume creates a missing group with the settings of its topic.
    with suppress(NotFoundError):
        current = yield from operations.get_group(task.name, GROUP)

    actual = current["settings"]
    changes = {key: value for key, value in task.settings.items() if key != "max_priority" and value != actual.get(key)}
    if not changes:
        return

    try:
        yield from operations.update_topic(task.name, **changes)
        if overrides := [key for key in changes if current.get("sources", {}).get(key) == "group"]:
            yield from operations.update_group(task.name, GROUP, **dict.fromkeys(overrides))
    except ForbiddenError:
        command = f"mortarmq groups set {task.name}/{GROUP} {_assignments(changes)}"
        log.error(
            "%s: runs without its settings, since only the topic's owner or an admin may `%s`", task.name, command
        )
        return

    for key, value in changes.items():
        log.info("%s: changed %s from %s to %s", task.name, key, actual.get(key), value)


def configure_schedule(task: Definition) -> Operation[None]:
    """Sets or deletes the schedule. It writes only after a change, so that a worker usually needs no further grant."""
    existing = None
    with suppress(NotFoundError):
        existing = yield from schedules.get_schedule(task.name, _SCHEDULE)

    try:
        if "cron" in task.options:
            yield from _set_schedule(task, existing)
        elif existing:
            # Another worker may be starting too.
            with suppress(NotFoundError):
                yield from schedules.delete_schedule(task.name, _SCHEDULE)
                log.info("%s: deleted its schedule, because the task has no cron", task.name)
    except InvalidRequestError as error:
        error.args = (f"cannot set the schedule of the task {task.name}: {error.args[0]}",)
        error.remedy = "Correct the task's cron, time_zone or cron_arguments."
        raise
    except (ForbiddenError, OutcomeUnknownError) as error:
        log.error("%s: its schedule differs from its cron option, and cannot be changed: %s", task.name, error)


def _check_priorities(task: Definition, topic: views.Topic) -> None:
    check_existing(topic, {"max_priority": task.settings.get("max_priority")})


def _create(task: Definition) -> Operation[views.Topic]:
    try:
        topic = yield from operations.create_topic(task.name, exist_ok=True, preset=_PRESET, **task.settings)
    except ForbiddenError as error:
        settings = "".join(f" --set {_assignments({key: value})}" for key, value in task.settings.items())
        command = f"mortarmq topics create {task.name} --preset {_PRESET}{settings}"
        error.remedy = f"The task has no topic yet: use credentials with the `create` grant, or run `{command}`."
        raise
    except InvalidRequestError as error:
        is_old_broker = "preset" in error.args[0]
        error.remedy = upgrade_remedy("0.4.0") if is_old_broker else f"Correct the options of the task {task.name}."
        raise

    log.info("%s: created its topic", task.name)
    return topic


def _set_schedule(task: Definition, existing: views.Schedule | None) -> Operation[None]:
    cron, zone = task.options["cron"], str(task.options.get("time_zone", "UTC"))
    payload = task.codec.encode_arguments((), task.options.get("cron_arguments", {}))
    key = task.derived_key(payload)
    headers = task.headers(key)
    if existing:
        message = existing.get("message", {})
        stored = (existing["cron"], existing["time_zone"] or "UTC", message.get("payload"), message.get("key"))
        if stored == (cron, zone, payload, key) and message.get("headers", {}) == (headers or {}):
            return

    yield from schedules.set_schedule(
        task.name, _SCHEDULE, payload, cron=cron, time_zone=zone, key=key, headers=headers
    )
    log.info("%s: set its schedule to %r in %s", task.name, cron, zone)


def _assignments(settings: Mapping[str, object]) -> str:
    return " ".join(f"{key}={str(value).lower()}" for key, value in settings.items())
