"""Keeps `keep_latest` on for the group of a `unique` or debounced task, and off for that of any other."""

from contextlib import suppress

from .. import _operations as operations
from .. import views
from .._operations import Operation
from ..errors import ConflictError, ForbiddenError, NotFoundError
from ..message import log
from ._definition import GROUP, Definition
from ._key import PREFIX

_SAMPLE_SIZE = 20
"""How many of each partition's newest jobs show whether callers give keys."""


def check_keep_latest(task: Definition) -> Operation[None]:
    """Comes before a producer's first job with a key. It changes only a group that has never had a job."""
    group = yield from _find_group(task)
    if _is_on(group) == task.keeps_latest:
        return

    if not task.keeps_latest:
        error = ConflictError(f"{task.name} has no unique or debounce, but its group would supersede jobs of one key")
        error.remedy = f"Start a worker of this version of the task, or run `{_command(task)}`."
        raise error

    if group and group["produced"] == 0:
        with suppress(ForbiddenError):
            yield from operations.update_group(task.name, GROUP, keep_latest=True)
            return
    log.warning("%s: no job is superseded until a worker of this version of the task has started", task.name)


def configure_keep_latest(task: Definition, topic: views.Topic) -> Operation[None]:
    """Comes before a worker's first job. Unlike other settings, this one decides which jobs run, so it must apply."""
    group = yield from _find_group(task)
    if _is_on(group) == task.keeps_latest:
        return
    if task.keeps_latest:
        yield from _check_no_given_keys(task, topic)

    try:
        if not group:
            yield from operations.create_group(task.name, GROUP)
        yield from operations.update_group(task.name, GROUP, keep_latest=task.keeps_latest)
    except ForbiddenError as error:
        error.remedy = f"For the options of the task, the topic's owner or an admin must run `{_command(task)}`."
        raise
    log.info("%s: turned keep_latest %s", task.name, "on" if task.keeps_latest else "off")


def _check_no_given_keys(task: Definition, topic: views.Topic) -> Operation[None]:
    """An earlier version of the task may use keys for tenants, each of which would lose all its jobs but one."""
    for partition in topic["partition_stats"]:
        start = max(partition["last_seq"] - _SAMPLE_SIZE + 1, 1)
        jobs = yield from operations.peek(task.name, partition=partition["index"], start=start, limit=_SAMPLE_SIZE)

        if any(job.key and not job.key.startswith(PREFIX) for job in jobs):
            error = ConflictError(f"{task.name} has earlier jobs with keys, which unique or debounce would supersede")
            error.remedy = f"Give the task another name, or accept that with `{_command(task)}`."
            raise error


def _find_group(task: Definition) -> Operation[views.Group | None]:
    try:
        return (yield from operations.get_group(task.name, GROUP))
    except NotFoundError:
        return None


def _is_on(group: views.Group | None) -> bool:
    return bool(group and group["settings"].get("keep_latest"))


def _command(task: Definition) -> str:
    return f"mortarmq groups set {task.name}/{GROUP} keep_latest={str(task.keeps_latest).lower()}"
