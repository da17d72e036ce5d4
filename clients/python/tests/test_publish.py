"""Publishing: values, options, idempotency and failover."""

import json
import math
import socket
import time
from datetime import datetime, timedelta
from urllib.parse import urlsplit

import pytest

from harness.proxy import proxy_to
from mortarmq import InvalidRequestError, OutcomeUnknownError, Outgoing, UnavailableError, _retry

STORED = (202, {}, '{"accepted":1,"messages":[{"id":"a","partition":0,"offset":0}]}')


def failure(status, code, outcome, **headers):
    return status, headers, json.dumps({"error": f"some {code}", "code": code, "outcome": outcome})


def test_every_value_key_and_header_reaches_the_handler_unchanged(client, topic, drain):
    deep = "[" * 8000 + "]" * 8000
    raw = [b"\xff\x00", b"123", b' "a" ', b"x" * 2**20, deep.encode(), b"9" * 5000]
    for value in [*raw, bytearray(b"a"), "héllo", {"n": 2**70, "s": "é"}, None]:
        client.publish(topic, value)
    client.publish(topic, 1, key="a&b=\n\udcffé", headers={"Name": "a\r\nb é"})

    received = []
    drain(topic, received.append)

    assert [it.value for it in received[:7]] == [*raw, b"a"]
    assert (received[7].text, received[8].json(), received[9].json()) == ("héllo", {"n": 2**70, "s": "é"}, None)
    assert (received[0].key, received[0].headers) == (None, {})
    assert (received[10].key, received[10].headers) == ("a&b=\n\udcffé", {"Name": "a\r\nb é"})
    assert [it.value for it in client.peek(topic)] == [it.value for it in received]


def test_a_batch_is_stored_whole_or_not_at_all(client, topic):
    published = client.publish_batch(topic, iter([1, Outgoing("two", key="k")]))
    assert [it[:3] for it in published] == [(0, 1, False), (0, 2, False)]
    assert client.publish_batch(topic, []) == []
    with pytest.raises(InvalidRequestError, match="message 1: .*empty"):
        client.publish_batch(topic, [3, b""])
    with pytest.raises(InvalidRequestError, match="1000"):
        client.publish_batch(topic, range(1001))
    assert [(it.value, it.key) for it in client.peek(topic)] == [(b"1", None), (b"two", "k")]


def test_a_value_that_cannot_be_encoded_is_not_sent(client, topic):
    for value, kind in [(math.nan, ValueError), (object(), TypeError), ("\ud800", ValueError)]:
        with pytest.raises(kind):
            client.publish(topic, value)
    with pytest.raises(TypeError, match="key must be a str"):
        client.publish(topic, 1, key=7)
    with pytest.raises(TypeError, match="idempotency_key must be a str, not int"):
        client.publish_batch(topic, [1], idempotency_key=17)
    with pytest.raises(TypeError, match="idempotency_key must be a str, not int"):
        client.publish(topic, 1, idempotency_key=17)
    for messages in ["abc", {"a": 1}]:
        with pytest.raises(TypeError, match="list of messages"):
            client.publish_batch(topic, messages)
    assert client.peek(topic) == []


def test_delay_and_ttl_are_in_seconds(client, topic, drain):
    started = time.monotonic()
    client.publish(topic, "late", delay=0.3)
    client.publish(topic, "expired", ttl=0.0001)
    time.sleep(0.02)  # The TTL is rounded up to a millisecond.
    received = []
    drain(topic, lambda message: received.append((message.text, time.monotonic() - started >= 0.3)))
    assert received == [("late", True)]


def test_equal_messages_are_stored_twice_unless_they_share_an_idempotency_key(client, topic):
    assert [client.publish(topic, 1).sequence for _ in range(2)] == [1, 2]
    assert [client.publish(topic, 1, idempotency_key="é 1")[:3] for _ in range(2)] == [(0, 3, False), (0, 3, True)]
    batches = [client.publish_batch(topic, [1, 1], idempotency_key="é\n") for _ in range(2)]
    assert [[it[:3] for it in batch] for batch in batches] == [
        [(0, 4, False), (0, 5, False)],
        [(0, 4, True), (0, 5, True)],
    ]


def test_p3_a_publish_whose_response_is_lost_is_stored_once(connect, broker, topic):
    with proxy_to(urlsplit(broker.url).port) as proxy:
        client = connect(proxy.endpoint)
        proxy.drop_response.set()
        assert client.publish(topic, 1)[:3] == (0, 1, True)
        proxy.drop_response.set()
        assert [it[:3] for it in client.publish_batch(topic, [2, 3])] == [(0, 2, True), (0, 3, True)]
        assert len(client.peek(topic)) == 3


def test_a_publish_passes_nodes_that_are_down_hang_or_refuse_and_stays_with_the_next(connect, broker, topic, stub):
    stub.responses = [failure(503, "READ_ONLY_DEGRADED", "refused")]
    with socket.socket() as down, socket.create_server(("127.0.0.1", 0)) as hanging:
        down.bind(("127.0.0.1", 0))
        broken = [f"http://127.0.0.1:{it.getsockname()[1]}" for it in (down, hanging)]
        client = connect([*broken, stub.url, broker.url], timeout=3)
        assert [client.publish(topic, 1).sequence for _ in range(2)] == [1, 2]
    assert len(stub.requests) == 1


@pytest.mark.parametrize(
    "first",
    [failure(500, "QUORUM_LOST", "unknown"), (502, {}, "Bad Gateway"), (503, {}, "{}"), (200, {}, "<html>")],
    ids=lambda response: response[0],
)
@pytest.mark.parametrize(
    "then", [failure(503, "BACKPRESSURE", "refused"), failure(404, "UNKNOWN_TOPIC", "refused")], ids=["503", "404"]
)
def test_p2_a_refusal_does_not_undo_an_unknown_outcome(connect, stub, first, then):
    stub.responses = [first, then]
    with pytest.raises(OutcomeUnknownError, match="a retry failed too") as caught:
        connect(stub.url, timeout=0.3).publish("t", 1)
    assert caught.value.outcome == "unknown"
    assert caught.value.idempotency_key in caught.value.remedy
    assert {json.loads(body)["messages"][0]["idempotency_key"] for _, body in stub.requests} == {
        caught.value.idempotency_key
    }


def test_p2_a_publish_that_was_only_ever_refused_is_refused(connect, stub):
    stub.responses = [failure(503, "STORAGE_HIGH_WATERMARK", "refused")]
    with pytest.raises(UnavailableError) as caught:
        connect(stub.url, timeout=0.5).publish("t", 1)
    assert (caught.value.outcome, caught.value.code, caught.value.status) == ("refused", "STORAGE_HIGH_WATERMARK", 503)
    assert len(stub.requests) > 1


def test_p3_retries_end_before_the_broker_may_forget_the_key(connect, stub, monkeypatch):
    monkeypatch.setattr(_retry, "_REPEAT_WINDOW", 0.2)
    stub.responses = [failure(500, "QUORUM_LOST", "unknown")]
    with pytest.raises(OutcomeUnknownError):
        connect(stub.url, timeout=math.inf).publish("t", 1)


def test_a_publish_waits_as_long_as_an_overloaded_broker_asks(connect, stub):
    stub.responses = [failure(429, "BACKPRESSURE", "refused", **{"Retry-After": 1}), STORED]
    started = time.monotonic()
    connect(stub.url).publish("t", 1)
    assert time.monotonic() - started >= 1


def test_a_purge_whose_outcome_is_unknown_is_not_repeated(connect, stub):
    stub.responses = [failure(500, "QUORUM_LOST", "unknown")]
    with pytest.raises(OutcomeUnknownError):
        connect(stub.url).purge("t")
    assert len(stub.requests) == 1


def test_ttl_must_exceed_the_delay(client, topic):
    for ttl in (None, 0, 61):
        client.publish(topic, 1, delay=60, ttl=ttl)
    with pytest.raises(ValueError, match="dropped before it is due"):
        client.publish(topic, 1, delay=60, ttl=5)
    with pytest.raises(ValueError, match="dropped before it is due"):
        client.publish_batch(topic, [1, Outgoing(1, delay=60, ttl=60)])
    assert len(client.peek(topic)) == 3


def test_likely_mistake_is_stored_with_a_warning(client, topic, caplog):
    assert client.publish(topic, 1, headers={"Mortar-Delay-Ms": "5"}).sequence == 1
    assert "only stored" in caplog.messages[-1]


def test_long_retry_after_fails_over(connect, stub, broker, topic):
    stub.responses = [failure(429, "BACKPRESSURE", "refused", **{"Retry-After": 60})]
    assert connect([stub.url, broker.url]).publish(topic, 1).sequence == 1
    with pytest.raises(UnavailableError):
        connect(stub.url).publish(topic, 1)
    assert len(stub.requests) == 2


def test_timedelta_is_a_duration(connect, broker, topic):
    client = connect(broker.url, timeout=timedelta(seconds=20))
    client.publish(topic, 1, delay=timedelta(minutes=5), ttl=timedelta(days=1))

    group = client.update_group(topic, lease_ms=timedelta(minutes=2))
    assert (group["scheduled"], group["settings"]["lease_ms"]) == (1, 120_000)


@pytest.mark.parametrize("name", ["delay", "ttl"])
def test_bad_duration_is_named(client, topic, name):
    for value in ["5m", datetime(2030, 1, 1), float("nan"), float("inf")]:
        with pytest.raises((TypeError, ValueError), match=f"^{name} must be"):
            client.publish(topic, 1, **{name: value})


def test_proxy_limit_is_named(connect, stub):
    stub.responses = [(413, {}, "<h1>413 Request Entity Too Large</h1>")]
    with pytest.raises(InvalidRequestError, match="client_max_body_size"):
        connect(stub.url).publish("t", 1)
