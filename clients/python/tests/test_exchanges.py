"""Exchanges, bindings and routed publishes."""

import json

import pytest

from mortarmq import ConflictError, InvalidRequestError, NotFoundError, OutcomeUnknownError, Routed, _operations


def test_exchange_lifecycle(client, topic, monkeypatch):
    monkeypatch.setattr(_operations, "_PAGE_MAX", 1)
    name = f"@shop:{topic}"
    created = client.create_exchange(name, "topic", delay_header="wait")
    assert (created["type"], created["delay_header"]) == ("topic", "wait")
    assert client.create_exchange(name, "topic", delay_header="wait") == created
    assert created in client.list_exchanges()
    with pytest.raises(ConflictError, match="cannot change"):
        client.create_exchange(name, "fanout")

    for key in ["a.*", "a.*", "b.#"]:
        client.bind(name, topic=topic, key=key)
    first, second = client.list_bindings(name)
    client.unbind(name, **first)
    assert client.list_bindings(name) == [second] == [{"topic": topic, "key": "b.#"}]
    with pytest.raises(InvalidRequestError, match="topic"):
        client.bind(name)

    client.delete_exchange(name)
    with pytest.raises(NotFoundError, match="create_exchange"):
        client.get_exchange(name)
    with pytest.raises(ValueError, match="name of an exchange"):
        client.delete_exchange("..")


def test_route_stores_once(client, topic):
    client.create_exchange(topic, "headers")
    client.bind(topic, topic=topic, match={"headers": {"Region": "é\n"}})

    options = {"routing_key": "a&b", "key": "k", "headers": {"Region": "é\n"}, "idempotency_key": "once"}
    assert client.route(topic, b"\xff", **options) == Routed(1, deduplicated=False)
    assert client.route(topic, b"\xff", **options) == Routed(1, deduplicated=True)
    (stored,) = client.peek(topic)
    assert (stored.value, stored.key, stored.headers["mortarmq-routing-key"]) == (b"\xff", "k", "a&b")

    with pytest.raises(ConflictError, match="mandatory=False"):
        client.route(topic, 1)
    assert client.route(topic, 1, mandatory=False).copies == 0
    (row,) = (row for row in client.balance()["exchanges"] if row["exchange"] == topic)
    assert (row["received"], row["routed"], row["unroutable"]) == (3, 1, 2)


def test_p2_unknown_route_names_its_key(connect, stub):
    stub.responses = [(502, {}, ""), (404, {}, "")]
    with pytest.raises(OutcomeUnknownError) as caught:
        connect(stub.url).route("events", 1)

    keys = [json.loads(body)["message"]["idempotency_key"] for _, body in stub.requests]
    assert keys == [caught.value.idempotency_key] * 2
