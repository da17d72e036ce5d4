"""Messages, and their JSON form in the HTTP API."""

import json
import logging
import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, NamedTuple, NoReturn

from ._durations import Duration, from_now, milliseconds
from ._tags import read_tags
from .errors import HandlerTimeoutError, LeaseLostError, Postpone

TOPIC_NAME = re.compile(r"[A-Za-z0-9._@:~-]{1,200}")

log = logging.getLogger("mortarmq")


@dataclass(slots=True)
class Outgoing:
    """A message of a batch, with the options of `Client.publish`."""

    value: object
    _: KW_ONLY
    key: str | None = None
    headers: Mapping[str, str] | None = None
    delay: Duration | None = None
    ttl: Duration | None = None
    priority: int | None = None
    idempotency_key: str | None = None


@dataclass(slots=True)
class Publish:
    """Return this from a handler to store messages and ack the handled one in one commit."""

    topic: str
    messages: Iterable[object]
    """As for `Client.publish_batch`. If there are none, the handled message is only acked."""


class Published(NamedTuple):
    """The location of a stored message."""

    partition: int
    sequence: int
    deduplicated: bool
    """Whether an earlier request had stored it, possibly an earlier attempt of the same call."""
    id: str
    """The job's id."""
    topic: str


class Routed(NamedTuple):
    """The result of a publish to an exchange."""

    copies: int
    """The number of topics that stored the message."""
    deduplicated: bool
    """Whether this is the result of an earlier request, possibly an earlier attempt of the same call."""


@dataclass(slots=True)
class Message:
    """A stored message. Bytes of a key or header that are not UTF-8 are decoded with `surrogateescape`."""

    value: bytes
    key: str | None = None
    headers: dict[str, str] = field(default_factory=dict)
    topic: str = ""
    partition: int = 0
    sequence: int = 0
    timestamp: int = 0
    """When it was stored, in seconds since 1970."""
    _: KW_ONLY
    producer_id: int = 0
    """With `producer_seq`, it identifies the publish. Both are 0 if that had no producer id, as from this client."""
    producer_seq: int = 0
    priority: int = 0
    id: str | None = field(default=None, compare=False)
    """The job's id. `None` if no broker has stored it, as in the direct call of a task."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """The value, parsed as JSON."""
        return _decode_json(self.value.decode().removeprefix("\ufeff"))

    @property
    def traceparent(self) -> str | None:
        """The W3C trace context that it was published with."""
        return self.headers.get("traceparent")

    @property
    def tags(self) -> list[str]:
        """The tags of its job. A malformed header has none."""
        return read_tags(self.headers)


@dataclass(slots=True)
class Delivery(Message):
    """A message that is leased to a handler."""

    group: str = "default"
    attempt: int = 1
    cause: str = "first"
    """Why it was delivered, such as `first`, `nacked` or `lease_expired`. Any delivery can be a duplicate."""
    lease_lost: bool = False
    """Becomes true when the handler must stop. The message is then not acked, even if the handler returns."""
    receipt_handle: str = ""
    """Names its lease, for `Client.ack_and_publish`."""
    delivery_id: int = 0
    """Identifies this delivery in a trace. A redelivery has another one."""
    _exceeded_timeout: float | None = field(default=None, repr=False, compare=False, kw_only=True)
    _postponed_for: float | None = field(default=None, repr=False, compare=False, kw_only=True)

    def postpone(self, delay: Duration) -> NoReturn:
        """Ends the handler by raising `Postpone`. The message is not acked even if the handler catches that."""
        postponement = Postpone(delay)
        self._postponed_for = postponement.delay
        raise postponement

    def check_lease(self) -> None:
        """Raises `LeaseLostError` if the handler must stop. Call it between the steps of a long handler."""
        if self._exceeded_timeout:
            raise HandlerTimeoutError(f"the handler exceeded its timeout of {self._exceeded_timeout:g} s")
        if self.lease_lost:
            raise LeaseLostError(f"the lease of {self.topic} {self.partition}:{self.sequence} is lost")


@dataclass(slots=True)
class DeadLetter:
    """A message that failed."""

    message: Message
    """Its copy in the dead-letter topic. A redrive selects it by this partition and sequence."""
    group: str
    """The group in which it failed."""
    partition: int
    sequence: int
    """The sequence of the original, for a trace."""
    reason: str
    """`nacked`, `lease_expired`, `consumer_lost`, `rejected`, `ttl` or `overflow`."""
    error: str
    attempts: int
    job_id: str | None = field(default=None, compare=False)
    """The id of the job that failed, for `Client.retry`."""


handled: ContextVar[Message | None] = ContextVar("mortarmq_handled", default=None)
"""The message whose handler is running. Its trace context is copied to the messages that the handler publishes."""


def encode(message: object) -> dict[str, object]:
    """An `Outgoing` or a value, as an element of a batch produce."""
    if not isinstance(message, Outgoing):
        return _payload(message) if handled.get() is None else encode(Outgoing(message))
    fields = _payload(message.value)
    if (key := message.key) is not None:
        check_str("key", key)
        if key.isascii():
            fields["key"] = key
        else:
            fields |= {"key": _base64(key.encode(errors="surrogateescape")), "key_encoding": "base64"}
    if headers := _with_trace_context(message.headers):
        fields["headers"] = dict(headers)
    if message.delay is not None:
        fields["delay_ms"] = milliseconds("delay", from_now("delay", message.delay))
    if message.ttl is not None:
        fields["ttl_ms"] = milliseconds("ttl", from_now("ttl", message.ttl))
    if message.priority is not None:
        fields["priority"] = message.priority
    if message.idempotency_key is not None:
        check_str("idempotency_key", message.idempotency_key)
        fields["idempotency_key"] = message.idempotency_key
    return fields


def encode_batch(messages: Iterable[object]) -> list[dict[str, object]]:
    if isinstance(messages, str | bytes | bytearray | Mapping):
        raise TypeError(f"messages must be a list of messages, not a {type(messages).__name__}")

    encoded = [encode(message) for message in messages]
    for fields in encoded:
        _check_ttl(fields)
    if warning := next(filter(None, map(_warning_for, encoded)), None):
        log.warning("%s", warning)
    return encoded


def decode[M: Message](kind: type[M], fields: dict[str, Any], *more: Any) -> M:
    """Reads a message of a response with Base64 payloads. `more` holds the further fields of a subclass."""
    return kind(
        a2b_base64(fields["payload"]),
        decode_text(fields, "key") if "key" in fields else None,
        decode_headers(fields),
        fields["topic"],
        fields["partition"],
        fields["sequence"],
        fields["timestamp"],
        *more,
        producer_id=fields.get("producer_id", 0),
        producer_seq=fields.get("producer_seq", 0),
        priority=fields.get("priority", 0),
        id=fields["id"],
    )


def decode_headers(fields: Mapping[str, Any]) -> dict[str, str]:
    return {decode_text(it, "name"): decode_text(it, "value") for it in fields.get("headers", ())}


def decode_text(fields: Mapping[str, Any], name: str) -> str:
    text: str = fields[name]
    return a2b_base64(text).decode(errors="surrogateescape") if f"{name}_encoding" in fields else text


def decode_delivery(fields: dict[str, Any], group: str) -> Delivery:
    delivery = decode(Delivery, fields, group, fields["attempt"], fields["cause"], False, fields["receipt_handle"])
    delivery.delivery_id = fields["delivery_id"]
    return delivery


def check_str(name: str, value: object) -> None:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")


def _check_ttl(fields: dict[str, Any]) -> None:
    """Applies to a topic. In an exchange, the TTL starts after the delay."""
    if 0 < fields.get("ttl_ms", 0) <= fields.get("delay_ms", 0):
        problem = "the message would be dropped before it is due, because its ttl counts from the publish"
        total = (fields["delay_ms"] + fields["ttl_ms"]) / 1000
        raise ValueError(f"{problem}; add the delay to it, as in `ttl={total:.13g}`")


def _warning_for(fields: dict[str, Any]) -> str | None:
    """Describes a valid message that its sender is unlikely to have meant."""
    for name in fields.get("headers", ()):
        if str(name).lower().startswith(("mortar-delay", "mortar-ttl")):
            return f"the message header {name!r} is only stored; use the option `delay` or `ttl`"
    return None


def _payload(value: object) -> dict[str, object]:
    if not isinstance(value, _NOT_JSON):
        return {"payload": value}
    return {"payload": _base64(value.encode() if isinstance(value, str) else value), "payload_encoding": "base64"}


def _with_trace_context(headers: Mapping[str, str] | None) -> Mapping[str, str] | None:
    parent = handled.get()
    if parent is None or "traceparent" not in parent.headers or "traceparent" in (headers or ()):
        return headers
    inherited = {name: parent.headers.get(name, "") for name in ("traceparent", "tracestate")}
    # A valid trace context is ASCII. An invalid one must not make the publish fail.
    return {name: value for name, value in inherited.items() if value and value.isascii()} | dict(headers or {})


def _base64(data: bytes | bytearray | memoryview) -> str:
    return b2a_base64(data, newline=False).decode()


_NOT_JSON = (str, bytes, bytearray, memoryview)
_decode_json = json.JSONDecoder().decode
