"""Checks a group's `keep_latest`. Clients of 0.4.0 set it, and in a broker of 0.4.0 it alone supersedes jobs."""

from contextlib import suppress

from .. import _operations as operations
from .. import views
from .._operations import Operation
from .._retry import upgrade_remedy
from ..errors import ConflictError, ForbiddenError, NotFoundError
from ..message import log
from ._definition import GROUP, Definition


def check_for_producer(task: Definition) -> Operation[None]:
    """Comes before the first job with a key. It changes only a group of an old broker that has never had a job."""
    try:
        topic = yield from operations.get_topic(task.name)
    except NotFoundError:
        # The publish creates a deleted topic again, and then repeats this check.
        return
    if topic.get("supports_unique"):
        return

    group = yield from _find_group(task)
    if _is_on(group) == task.is_unique:
        return

    if not task.is_unique:
        error = ConflictError(f"{task.name} has no unique or debounce, but its group would supersede jobs of one key")
        error.remedy = f"Upgrade every node to MortarMQ 0.5.0, or run `{_command_to_unset(task)}`."
        raise error

    if group and group["produced"] == 0:
        with suppress(ForbiddenError):
            yield from operations.update_group(task.name, GROUP, keep_latest=True)
            return
    log.warning("%s: no job is superseded yet. %s", task.name, upgrade_remedy("0.5.0"))


def check_for_worker(task: Definition, topic: views.Topic) -> Operation[None]:
    """Changes nothing, because an operator or a running client of 0.4.0 may rely on the setting."""
    is_on = _is_on((yield from _find_group(task)))
    if task.is_unique and not is_on and not topic.get("supports_unique"):
        error = ConflictError(f"{task.name} has unique or debounce, which the broker would ignore")
        error.remedy = upgrade_remedy("0.5.0")
        raise error

    if is_on and not task.is_unique:
        log.warning(
            "%s: its group has keep_latest, so jobs of one key run one at a time, and those of other producers "
            "supersede each other; to end that, run `%s`",
            task.name,
            _command_to_unset(task),
        )


def _find_group(task: Definition) -> Operation[views.Group | None]:
    try:
        return (yield from operations.get_group(task.name, GROUP))
    except NotFoundError:
        return None


def _is_on(group: views.Group | None) -> bool:
    return bool(group and group["settings"].get("keep_latest"))


def _command_to_unset(task: Definition) -> str:
    return f"mortarmq groups set {task.name}/{GROUP} keep_latest=false"
