"""The methods for schedules."""

import secrets
from collections.abc import Mapping
from contextvars import Context
from typing import cast
from zoneinfo import ZoneInfo

from .. import views
from .._durations import Duration, milliseconds
from .._retry import Request
from ..errors import ConflictError
from ..message import Outgoing, Published, encode_batch
from . import Operation, all_pages, idempotency_header, path, store_once, to_published


def set_schedule(
    topic: str,
    name: str,
    value: object,
    *,
    cron: str | None = None,
    time_zone: str | ZoneInfo | None = None,
    interval: Duration | None = None,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    ttl: Duration | None = None,
    priority: int | None = None,
) -> Operation[views.Schedule]:
    """Creates or replaces a schedule, which publishes a message once per occurrence. A repeat changes nothing.

    Args:
        name: Any text of up to 255 bytes without a control character, other than `.` and `..`.
        value: With `key`, `headers`, `ttl` and `priority`, as for `publish`.
        cron: An expression such as "0 9 * * MON-FRI".
        time_zone: The zone of `cron`, such as "Europe/Berlin". Defaults to UTC.
        interval: Seconds between occurrences, in place of `cron`.
    """
    message = Outgoing(value, key=key, headers=headers, ttl=ttl, priority=priority)
    return (yield from put(topic, name, encode_schedule(message, cron=cron, time_zone=time_zone, interval=interval)))


def put(topic: str, name: str, body: Mapping[str, object]) -> Operation[views.Schedule]:
    try:
        return cast(views.Schedule, (yield Request("PUT", path(topic, "schedules", name), body=body)))
    except ConflictError as error:
        if error.code == "QUOTA_EXCEEDED":
            error.remedy = "Delete the schedules that are no longer needed, or make their messages smaller."
        raise


def encode_schedule(
    message: Outgoing, *, cron: str | None, time_zone: str | ZoneInfo | None, interval: Duration | None = None
) -> dict[str, object]:
    # An empty context keeps the trace of a calling handler out of all future messages.
    (encoded,) = Context().run(encode_batch, [message])

    interval_ms = None if interval is None else milliseconds("interval", interval)
    zone_name = None if time_zone is None else str(time_zone)
    fields = {"cron": cron, "time_zone": zone_name, "interval_ms": interval_ms, "message": encoded}
    return {field: given for field, given in fields.items() if given is not None}


def get_schedule(topic: str, name: str) -> Operation[views.Schedule]:
    """A schedule with its next occurrence and counters."""
    return cast(views.Schedule, (yield Request("GET", path(topic, "schedules", name))))


def schedules(topic: str | None = None, *, prefix: str | None = None) -> Operation[list[views.Schedule]]:
    """The schedules of a topic, or of all topics on which the credentials have a grant.

    Args:
        prefix: Lists only the topic's schedules whose names start with this.
    """
    if prefix is not None and topic is None:
        raise TypeError("prefix needs a topic")
    route = "/schedules" if topic is None else path(topic, "schedules")
    return all_pages(Request("GET", route, {"prefix": prefix}), "schedules")


def delete_schedule(topic: str, name: str) -> Operation[None]:
    """Deletes a schedule. The messages that it has published stay."""
    yield Request("DELETE", path(topic, "schedules", name), is_repeatable=False)


def pause_schedule(topic: str, name: str) -> Operation[views.Schedule]:
    """Stops a schedule from publishing. It stays paused if `set_schedule` replaces it."""
    return cast(views.Schedule, (yield Request("POST", path(topic, "schedules", name, "pause"))))


def resume_schedule(topic: str, name: str) -> Operation[views.Schedule]:
    """Ends the pause of a schedule."""
    return cast(views.Schedule, (yield Request("POST", path(topic, "schedules", name, "resume"))))


def run_schedule(topic: str, name: str, *, idempotency_key: str | None = None) -> Operation[Published]:
    """Publishes the message of a schedule now, in addition to its occurrences. Otherwise like `publish`."""
    identity = secrets.token_hex(16) if idempotency_key is None else idempotency_key
    route = path(topic, "schedules", name, "run")
    request = Request("POST", route, headers=idempotency_header(identity), is_answered_in_headers=True)
    headers = yield from store_once(request, identity)

    position = {name: int(headers[name]) for name in ("partition", "offset")}
    flags = {name: headers.get(name) == "true" for name in ("deduplicated", "canceled")}
    return to_published(topic, [{"id": headers["id"], **position, **flags}])[0]
