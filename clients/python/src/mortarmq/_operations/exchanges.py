"""The methods for exchanges and their bindings."""

import secrets
from collections.abc import Mapping
from typing import cast

from .. import views
from .._durations import Duration
from .._retry import Request, Sending
from ..message import Outgoing, Routed, check_str, encode
from . import Operation, all_pages, segment, store_once


def route(
    exchange: str,
    value: object,
    *,
    routing_key: str = "",
    mandatory: bool = True,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    delay: Duration | None = None,
    ttl: Duration | None = None,
    priority: int | None = None,
    idempotency_key: str | None = None,
) -> Operation[Routed]:
    """Publishes to an exchange, which stores a copy in every matching topic, or in none. Otherwise like `publish`.

    Args:
        routing_key: It selects the bindings. Unlike `key`, it orders nothing.
        mandatory: If false, a message that matches no topic is discarded, and the result has 0 copies.
        ttl: Here it starts after the delay.

    Raises:
        ConflictError: With the code `NO_ROUTE`, no topic matches.
    """
    check_str("routing_key", routing_key)
    identity = secrets.token_hex(16) if idempotency_key is None else idempotency_key
    message = Outgoing(
        value, key=key, headers=headers, delay=delay, ttl=ttl, priority=priority, idempotency_key=identity
    )

    body = {"routing_key": routing_key, "mandatory": mandatory, "message": encode(message)}
    request = Request("POST", _path(exchange, "route"), body=body, span=Sending(exchange))
    routed = yield from store_once(request, identity)
    return Routed(routed["copies"], routed["deduplicated"])


def create_exchange(
    name: str,
    type: views.ExchangeType,
    *,
    alternate: str | None = None,
    internal: bool = False,
    auto_delete: bool = False,
    delay_header: str | None = None,
) -> Operation[views.Exchange]:
    """Creates an exchange, or returns an identical one.

    Args:
        alternate: The exchange for messages that match no binding.
        internal: Whether it receives messages only from other exchanges.
        auto_delete: Whether it is deleted when its last binding is removed.
        delay_header: The header that holds a message's delay in milliseconds.

    Raises:
        ConflictError: It exists with another type or other options.
    """
    options = {"alternate": alternate, "internal": internal, "auto_delete": auto_delete, "delay_header": delay_header}
    body = {"name": name, "type": type, **options}
    request = Request("POST", "/exchanges", body=body, final_code="QUOTA_EXCEEDED")
    return cast(views.Exchange, (yield request))


def get_exchange(name: str) -> Operation[views.Exchange]:
    """An exchange with its options and counters."""
    return cast(views.Exchange, (yield Request("GET", _path(name))))


def list_exchanges() -> Operation[list[views.Exchange]]:
    """All exchanges on which the credentials have a grant."""
    return all_pages(Request("GET", "/exchanges"), "exchanges")


def delete_exchange(name: str) -> Operation[None]:
    """Deletes an exchange, and the bindings that lead from or to it. The messages that it has routed stay."""
    yield Request("DELETE", _path(name), is_repeatable=False)


def bind(
    source: str,
    *,
    topic: str | None = None,
    exchange: str | None = None,
    key: str = "",
    match: views.HeaderMatch | None = None,
) -> Operation[None]:
    """Makes the exchange `source` pass matching messages to `topic`, or to `exchange`. A repeat changes nothing.

    Args:
        key: The routing key for a `direct` exchange, or a pattern such as "order.*.eu" for a `topic` exchange.
        match: The condition for a `headers` exchange.
    """
    body = {"topic": topic, "exchange": exchange, "key": key, "match": match}
    yield Request("POST", _path(source, "bind"), body=body, final_code="QUOTA_EXCEEDED")


def unbind(
    source: str,
    *,
    topic: str | None = None,
    exchange: str | None = None,
    key: str = "",
    match: views.HeaderMatch | None = None,
) -> Operation[None]:
    """Removes the binding that `bind` created with the same arguments, if it exists."""
    body = {"topic": topic, "exchange": exchange, "key": key, "match": match}
    yield Request("POST", _path(source, "unbind"), body=body)


def list_bindings(source: str) -> Operation[list[views.Binding]]:
    """The bindings that lead from an exchange."""
    return all_pages(Request("GET", _path(source, "bindings")), "bindings")


def _path(*names: str) -> str:
    return "/exchanges/" + "/".join(segment("exchange", name) for name in names)
