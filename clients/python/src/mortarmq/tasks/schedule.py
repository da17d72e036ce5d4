"""The schedules that a program sets at run time, beside the one that `cron` declares."""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

from .. import views
from .._operations import Operation, path, schedules
from .._retry import Request, encode_json
from .._tags import read_tags
from ..errors import NotFoundError, OutcomeUnknownError
from ..message import Outgoing, check_str, decode_text
from ._definition import Definition
from ._options import job_options, publish_options
from ._storage import Blobs, for_schedule
from ._topic import read_terms, store
from .listing import Payload, decode_arguments, unpack_payload

_DECLARED = "task"
"""The name of the schedule that `cron` declares."""
_RESERVED = re.compile(r"_*(task|\.\.?)")
"""These names get one more `_` in the broker. A URL cannot have the dots."""
_HONORED = frozenset({"key", "unique_key", "tags", "priority", "ttl", "immediate"})
_MISSING = ("UNKNOWN_TOPIC", "UNKNOWN_SCHEDULE")
_EXACT_PAYLOAD = {"payload_encoding": "base64"}
_PAGE_SIZE = 1000


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule of a task. Without the grant `read`, one that was read has no arguments, key or tags."""

    name: str
    cron: str | None
    """`None` only for one that an operator has set with an interval."""
    time_zone: str | None
    arguments: dict[str, Any] | None
    """The arguments by name, as the function gets them."""
    arguments_error: str | None
    """Why `arguments` is `None`."""
    key: str | None
    tags: list[str]
    next_at: datetime | None
    """When its next job is due, in UTC. `None` while it is paused."""
    paused: bool
    view: views.Schedule = field(repr=False, compare=False)
    """Its counters, and the name that the broker and its commands have for it."""


def set_schedule(
    task: Definition,
    name: str,
    cron: str,
    time_zone: str | ZoneInfo,
    payload: Mapping[str, object],
    given: Mapping[str, Any],
) -> Operation[Schedule]:
    stored_name = _escape(name)
    check_str("cron", cron)
    if not isinstance(time_zone, str | ZoneInfo):
        raise TypeError(f"time_zone must be a name such as 'UTC' or a ZoneInfo, not {type(time_zone).__name__}")
    if others := given.keys() - _HONORED:
        raise TypeError(f"{task.name}: a schedule takes no {min(others)}")

    yield from read_terms(task, given)
    options = publish_options(job_options(task, given, payload))
    if options.pop("delay", None):
        raise TypeError(f"{task.name}: a schedule cannot delay its jobs, so a debounced task cannot have one")

    blobs: Blobs = {}
    message = Outgoing(for_schedule(task.pack(payload, options.get("key"), blobs), blobs), **options)
    body = schedules.encode_schedule(message, cron=cron, time_zone=time_zone)
    view = yield from store(task, message.priority or 0, lambda: schedules.put(task.name, stored_name, body), blobs)
    return _schedule(task, view, encode_json(payload).encode(), message.key or None, list(given.get("tags", ())))


def get_schedule(task: Definition, name: str) -> Operation[Schedule | None]:
    view = yield from _unless_missing(Request("GET", path(task.name, "schedules", _escape(name)), _EXACT_PAYLOAD))
    return (yield from decode_schedule(task, view)) if view else None


def read_page(task: Definition, token: str | None) -> Operation[tuple[list[views.Schedule], str]]:
    """Also returns the token of the next page, which is empty after the last."""
    query = {"limit": _PAGE_SIZE, "page_token": token, **_EXACT_PAYLOAD}
    if not (page := (yield from _unless_missing(Request("GET", path(task.name, "schedules"), query)))):
        return [], ""
    return [it for it in page["schedules"] if it["name"] != _DECLARED], page["next_page_token"]


def delete_schedule(task: Definition, name: str) -> Operation[None]:
    request = Request("DELETE", path(task.name, "schedules", _escape(name)))
    if task.project:
        yield from task.project.check_topics([task.name])
    try:
        yield request
    except (NotFoundError, OutcomeUnknownError) as error:
        # After a lost response, the repeat finds nothing to delete. Only a node with a leader can be sure of that.
        last = error if isinstance(error, NotFoundError) else error.__cause__
        if not isinstance(last, NotFoundError) or last.code not in _MISSING or last._is_stale:
            raise


def decode_schedule(task: Definition, view: views.Schedule) -> Operation[Schedule]:
    if not (message := view.get("message")):
        return _schedule(task, view, "reading the arguments of a schedule needs the grant `read`", None, [])

    payload = yield from unpack_payload(task.storage, base64.b64decode(message["payload"]))
    key = decode_text(message, "key") if "key" in message else None
    return _schedule(task, view, payload, key, read_tags(message.get("headers", {})))


def _schedule(task: Definition, view: views.Schedule, payload: Payload, key: str | None, tags: list[str]) -> Schedule:
    arguments, arguments_error = decode_arguments(task.codec, payload)
    return Schedule(
        name=view["name"].removeprefix("_") if _RESERVED.fullmatch(view["name"]) else view["name"],
        cron=view["cron"],
        time_zone=view["time_zone"],
        arguments=arguments,
        arguments_error=arguments_error,
        key=key,
        tags=tags,
        next_at=None if view["paused"] else datetime.fromtimestamp(view["next_at_ms"] / 1000, UTC),
        paused=view["paused"],
        view=view,
    )


def _escape(name: str) -> str:
    check_str("the name of a schedule", name)
    return f"_{name}" if _RESERVED.fullmatch(name) else name


def _unless_missing(request: Request) -> Operation[Any]:
    try:
        return (yield request)
    except NotFoundError as error:
        if error.code not in _MISSING:
            raise
        return None
