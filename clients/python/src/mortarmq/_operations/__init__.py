"""The methods of the clients. Each yields its requests, and is sent their responses or thrown their errors."""

import functools
import math
import secrets
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict, Unpack, cast
from urllib.parse import quote

from .. import views
from .._durations import Duration
from .._retry import Combinable, Request, Sending
from ..errors import ConflictError, OutcomeUnknownError, RefusedError
from ..message import DeadLetter, Delivery, Message, Outgoing, Published, check_str, decode, encode_batch, log
from .settings import check_existing, encode_settings

type Operation[T] = Generator[Request | Callable[[], object], Any, T]
"""It can also yield a function that blocks, which the asyncio client calls on a thread."""

_PAGE_MAX = 1000
_UNSETTLED: tuple[views.JobStateName, ...] = ("pending", "delayed", "retrying", "running")
# The broker may hang up on a larger request. That is an unknown outcome, which a worker would repeat forever.
_TRANSACTION_BYTES_MAX = 16 * 2**20
# The characters that JavaScript's `encodeURI` keeps, so that both clients send the same header for an idempotency key.
_UNESCAPED = "!#$&'()*+,/:;=?@"


class Selection(TypedDict, total=False):
    """Selects dead letters. Without any field, it selects all."""

    partition: int
    sequences: Sequence[int]
    reason: Literal["nacked", "lease_expired", "consumer_lost", "rejected", "ttl", "overflow"]
    limit: int
    rate: int
    wait_ms: int | timedelta
    dry_run: bool


def publish(
    topic: str,
    value: object,
    *,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    delay: Duration | None = None,
    ttl: Duration | None = None,
    priority: int | None = None,
    idempotency_key: str | None = None,
) -> Operation[Published]:
    """Stores a message once, however often it has to be sent, and returns when a majority of the nodes has fsynced it.

    Args:
        value: Bytes are stored as they are, a `str` as UTF-8, and anything else as JSON.
        key: Messages with the same key are handled in order.
        headers: Inside a handler, `traceparent` and `tracestate` default to those of its message.
        delay: Seconds until the message is delivered. Like every duration, it can also be a `timedelta`.
        ttl: Seconds after which it is dropped if it has not been delivered. They include the delay.
        priority: Higher ones are delivered first; 0 by default. The topic needs a `max_priority`, which caps it.
        idempotency_key: A repeat of this key stores nothing, by default for 5 minutes. Defaults to a random one.

    Raises:
        RefusedError: The message was not stored.
        OutcomeUnknownError: It may be stored. Publish it again with the error's `idempotency_key`.
    """
    identity = secrets.token_hex(16) if idempotency_key is None else idempotency_key
    message = Outgoing(
        value, key=key, headers=headers, delay=delay, ttl=ttl, priority=priority, idempotency_key=identity
    )
    try:
        (published,) = yield from _produce(topic, encode_batch([message]), identity, {})
    except RefusedError as error:
        error.args = (error.args[0].removeprefix("message 0: "),)
        raise
    return published


def publish_batch(
    topic: str, messages: Iterable[object], *, idempotency_key: str | None = None
) -> Operation[list[Published]]:
    """Stores up to 1,000 messages in a request of up to 16 MiB, all or none.

    Each is a value or an `Outgoing`. Otherwise like `publish`.
    """
    encoded = encode_batch(messages)
    if not encoded:
        return []
    identity = secrets.token_hex(16) if idempotency_key is None else idempotency_key
    return (yield from _produce(topic, encoded, identity, idempotency_header(identity)))


def ack_and_publish(
    source: str, receipt_handles: Iterable[str], target: str, messages: Iterable[object], *, group: str = "default"
) -> Operation[list[Published] | None]:
    """Acks 1 to 100 messages of `source` and stores a batch in `target`, in one commit. A handler returns `Publish`.

    Returns the locations, or `None` if the response with them was lost and a retry has confirmed the commit.

    Raises:
        RefusedError: This call acked and stored nothing. It is a `StaleLeaseError` if a lease has ended.
        OutcomeUnknownError: It may be committed. Repeat the call, and see `StaleLeaseError.committed`.
    """
    if isinstance(receipt_handles, str):
        raise TypeError("receipt_handles must be a list of handles, not a str")
    body = yield transaction(source, group, list(receipt_handles), target, encode_batch(messages))
    return _published(target, body) if "messages" in body else None


def create_topic(
    name: str,
    *,
    exist_ok: bool = False,
    preset: views.Preset | None = None,
    default_group: bool = True,
    **settings: object,
) -> Operation[views.Topic]:
    """Creates a topic, with settings such as `partitions=1` or `lease_ms="2m"`.

    Args:
        exist_ok: Return an existing topic as it is. If it differs in a given `preset` or `max_priority`, or lacks a
            given `order="key"`, `schema` or `parent`, this raises `ConflictError`. Other differences are logged.
        preset: Supplies the settings that nobody sets. `standard`, the default, keeps key order, and retries for
            about a day. `jobs` is the same without order. `simple` has no order, backoff or attempt limit.
        default_group: Whether to create the group `default` now. If nobody reads it, its backlog only grows.
    """
    body = {key: value for key, value in encode_settings(settings).items() if value is not None} | {"name": name}
    body["default_group"] = default_group
    request = Request("POST", "/topics", body=body | {"preset": "standard" if preset is None else preset})

    try:
        return cast(views.Topic, (yield request))
    except (ConflictError, OutcomeUnknownError) as error:
        if not (exist_ok and _says_that_topic_exists(error)):
            raise

    topic = yield from get_topic(name)
    check_existing(topic, {"preset": preset} | body)
    return topic


def get_topic(name: str) -> Operation[views.Topic]:
    """A topic with its settings and partitions."""
    return cast(views.Topic, (yield Request("GET", path(name))))


def list_topics() -> Operation[list[views.TopicSummary]]:
    """All topics on which the credentials have a grant."""
    return all_pages(Request("GET", "/topics"), "topics")


def update_topic(name: str, **settings: object) -> Operation[views.Topic]:
    """Changes settings of a topic, all or none. `None` unsets one. Its groups follow, unless they set their own.

    `schema` adds a schema version. With `schema_force=True`, an admin can add one that is not backward compatible.
    """
    return cast(views.Topic, (yield Request("PATCH", path(name), body=encode_settings(settings))))


def delete_topic(name: str) -> Operation[None]:
    """Deletes a topic with its messages, groups and dead letters."""
    yield Request("DELETE", path(name), is_repeatable=False)


def peek(topic: str, *, partition: int | None = None, start: int = 1, limit: int = 100) -> Operation[list[Message]]:
    """Reads up to `limit` messages without leasing them: from the sequence `start` on, one partition after another."""
    found: list[Message] = []
    for index in (yield from _partitions(topic, partition)):
        first = start
        while len(found) < limit and (page := (yield _page(topic, "peek", index, first, limit))["messages"]):
            found += (decode(Message, fields) for fields in page)
            first = found[-1].sequence + 1
    return found[:limit]


def create_group(topic: str, group: str, **settings: object) -> Operation[views.Group]:
    """Creates a group with settings. Its `start` is "earliest" (the default), "latest", or sequences by partition.

    An existing group keeps its position. If it differs in a given setting, this raises `ConflictError`.
    """
    body = {key: value for key, value in encode_settings(settings).items() if value is not None}
    return cast(views.Group, (yield Request("PUT", path(topic, "groups", group), body=body)))


def get_group(topic: str, group: str = "default") -> Operation[views.Group]:
    """A consumer group with its counters and settings."""
    return cast(views.Group, (yield Request("GET", path(topic, "groups", group))))


def list_groups(topic: str) -> Operation[list[views.Group]]:
    """The consumer groups of a topic."""
    return cast(list[views.Group], (yield Request("GET", path(topic, "groups")))["groups"])


def update_group(topic: str, group: str = "default", **settings: object) -> Operation[views.Group]:
    """Changes settings of a group, all or none. `None` unsets one, so that it follows the topic."""
    return cast(views.Group, (yield Request("PATCH", path(topic, "groups", group), body=encode_settings(settings))))


def delete_group(topic: str, group: str) -> Operation[views.Dropped]:
    """Deletes a group, and drops its unsettled messages."""
    return cast(views.Dropped, (yield Request("DELETE", path(topic, "groups", group), is_repeatable=False)))


def seek(topic: str, group: str, to: Literal["earliest", "latest"] | datetime) -> Operation[views.Moved]:
    """Moves a group. Moving back delivers settled messages again, and moving forward drops messages."""
    body = {"time_ms": int(to.timestamp() * 1000)} if isinstance(to, datetime) else {"to": to}
    request = Request("POST", path(topic, "groups", group, "seek"), body=body, is_repeatable=False)
    return cast(views.Moved, (yield request))


def purge(topic: str, *, group: str | None = None) -> Operation[views.Dropped]:
    """Drops the unsettled messages of one group, or of all."""
    request = Request("POST", path(topic, "purge"), body={"group": group}, is_repeatable=False)
    return cast(views.Dropped, (yield request))


def list_dead_letters(topic: str, *, partition: int | None = None, limit: int = 100) -> Operation[list[DeadLetter]]:
    """Up to `limit` dead letters that nobody has redriven, purged or acked, one partition after another."""
    found: list[DeadLetter] = []
    body: dict[str, Any] = {}
    for index in (yield from _partitions(topic, partition)):
        first = 1
        while len(found) < limit:
            body = yield _page(topic, "dlq", index, first, _PAGE_MAX)
            if not (page := body["dead_letters"]):
                break
            if "state_name" not in page[0]:
                raise RefusedError("the broker is older than this client; upgrade the brokers first")
            found += (_dead_letter(it) for it in page if it["state_name"] in _UNSETTLED)
            first = page[-1]["message"]["sequence"] + 1

    if target := body.get("dead_letter_queue"):
        log.warning(
            "%s/default: a redrive policy moves its dead letters to the topic %s; read them there", topic, target
        )
    return found[:limit]


def redrive(topic: str, **selection: Unpack[Selection]) -> Operation[views.DeadLetterCounts]:
    """Returns dead letters to the groups in which they failed. Returns when all are processed, without a timeout."""
    return _settle_dead_letters(topic, "redrive", selection)


def purge_dead_letters(topic: str, **selection: Unpack[Selection]) -> Operation[views.DeadLetterCounts]:
    """Drops dead letters."""
    return _settle_dead_letters(topic, "purge", selection)


def trace(topic: str, partition: int, sequence: int) -> Operation[views.Trace]:
    """The history of a message, with the cause of every delivery."""
    query = {"partition": partition, "sequence": sequence}
    return cast(views.Trace, (yield Request("GET", path(topic, "trace"), query)))


def balance(topic: str | None = None) -> Operation[views.Balance]:
    """The counters of every group, link and exchange, or those of one topic, from one snapshot."""
    return cast(views.Balance, (yield Request("GET", "/balance", {"topic": topic})))


def path(topic: str, *route: str) -> str:
    """The path of a topic, and of a route below it, such as `"groups", NAME, "pause"`."""
    # Of the parts of a route, only the name that follows "groups" or "schedules" comes from the caller.
    below = "".join(f"/{segment(route[0].removesuffix('s'), name)}" for name in route)
    return f"/topics/{segment('topic', topic)}{below}"


def blocking[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Operation[T]:
    return cast(T, (yield functools.partial(function, *args, **kwargs)))


def segment(subject: str, name: str) -> str:
    """The name of a topic, group or other `subject`, as a part of a path."""
    if not isinstance(name, str | bytes):
        raise TypeError(f"the name of the {subject} must be a str, not {type(name).__name__}")
    # URL parsers remove such a segment, so the request would go to another route.
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not the name of {'an' if subject == 'exchange' else 'a'} {subject}")
    return _quote_segment(name)


@functools.lru_cache(1024)
def _quote_segment(name: str) -> str:
    return quote(name, safe="")


def all_pages(request: Request, field: str) -> Operation[list[Any]]:
    items = []
    token = None
    while token != "":
        page = yield replace(request, query={**request.query, "limit": _PAGE_MAX, "page_token": token})
        items += page[field]
        token = page["next_page_token"]
    return items


def idempotency_header(identity: str) -> dict[str, str]:
    check_str("idempotency_key", identity)
    return {"Idempotency-Key": quote(identity, safe=_UNESCAPED)}


def key_in_batch(identity: str, index: int) -> str:
    """The idempotency key that the broker derives for a message from that of its batch."""
    return f"{idempotency_header(identity)['Idempotency-Key']}\n{index}"


def store_once(request: Request, identity: str) -> Operation[Any]:
    """Sends a publish. If its outcome is unknown, the error names its idempotency key."""
    try:
        return (yield request)
    except OutcomeUnknownError as error:
        error.idempotency_key = identity
        error.remedy = f"It may be stored: publish it again with idempotency_key={identity!r} to store it only once."
        raise


def to_published(topic: str, messages: Sequence[dict[str, Any]]) -> list[Published]:
    """Reads the response to a batch produce. If it has stored anything, the caller needs the ids, and gets no error."""
    if messages and all(it.get("canceled") for it in messages):
        error = ConflictError(f"{topic}: the idempotency key is that of the canceled job {messages[0]['id']}")
        error.code, error.remedy = "JOB_CONFLICT", "Nothing will run for it, so use another key."
        raise error
    if canceled := [it["id"] for it in messages if it.get("canceled")]:
        log.warning("%s: the batch repeats %d canceled jobs, such as %s", topic, len(canceled), canceled[0])
    return [
        Published(it["partition"], it["offset"] + 1, bool(it.get("deduplicated")), it["id"], topic) for it in messages
    ]


def transaction(source: str, group: str, handles: list[str], target: str, messages: list[dict[str, object]]) -> Request:
    """It needs no idempotency key: the commit ends the leases, so a repeat is refused."""
    body = {"receipt_handles": handles, "topic": target, "messages": messages}
    route = path(source, "transaction")
    request = Request("POST", route, {"group": group}, body, size_max=_TRANSACTION_BYTES_MAX, span=Sending(target))
    request.combinable = Combinable("transaction", source, len(messages))
    return request


def start_children(
    parent: Delivery, number: int, step: str, digest: str | None, target: str, messages: list[dict[str, object]]
) -> Request:
    """It needs no idempotency key: a repeat has the same `number`, and returns the ids that were saved."""
    body = {"receipt_handle": parent.receipt_handle, "number": number, "name": step, "topic": target}
    body |= {"messages": messages} | ({"digest": digest} if digest else {})
    request = Request("POST", path(parent.topic, "start"), {"group": parent.group}, body, span=Sending(target))
    request.size_max, request.final_code, request.expected_field = _TRANSACTION_BYTES_MAX, "TOPICS_MOVING", "ids"
    return request


def _produce(
    topic: str, messages: list[dict[str, object]], identity: str, headers: Mapping[str, str]
) -> Operation[list[Published]]:
    route = path(topic, "produce", "batch")
    request = Request("POST", route, body={"messages": messages}, headers=headers, span=Sending(topic))
    request.combinable = Combinable("produce", topic, len(messages))
    return _published(topic, (yield from store_once(request, identity)))


def _published(topic: str, body: dict[str, Any]) -> list[Published]:
    return to_published(topic, body["messages"])


def _says_that_topic_exists(error: ConflictError | OutcomeUnknownError) -> bool:
    last = error.__cause__ if isinstance(error, OutcomeUnknownError) else error
    return isinstance(last, ConflictError) and last.code == "TOPIC_EXISTS_MISMATCH"


def _partitions(topic: str, only: int | None) -> Operation[Iterable[int]]:
    return range((yield from get_topic(topic))["partitions"]) if only is None else [only]


def _page(topic: str, route: str, partition: int, first: int, limit: int) -> Request:
    query = {"partition": partition, "from": first, "max": min(limit, _PAGE_MAX), "payload_encoding": "base64"}
    return Request("GET", path(topic, route), query)


def _dead_letter(fields: dict[str, Any]) -> DeadLetter:
    message, origin = decode(Message, fields["message"]), fields["origin"]
    location = (origin["path"].rpartition("/")[2], origin["partition"], origin["sequence"])
    return DeadLetter(message, *location, fields["reason"], fields["error"], fields["attempts"], fields.get("job_id"))


def _settle_dead_letters(topic: str, action: str, selection: Selection) -> Operation[views.DeadLetterCounts]:
    if "action" in selection:
        raise TypeError("action is not an option: call `redrive` or `purge_dead_letters`")

    body = {**encode_settings(selection), "action": action}
    request = Request("POST", path(topic, "dlq"), body=body, is_repeatable=False, wait=math.inf)
    return cast(views.DeadLetterCounts, (yield request))
