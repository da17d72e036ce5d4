"""Acking and publishing in one commit: from a handler, and with the plain call."""

import json
import time
from urllib.parse import urlsplit

import httpx
import pytest

from harness import until
from harness.proxy import proxy_to
from mortarmq import Delivery, NotFoundError, Outgoing, Publish, StaleLeaseError, sqlite
from test_worker import TRACE, counters, kind_of

BUSY = httpx.Response(503, json={"error": "busy", "code": "BACKPRESSURE", "outcome": "refused"})
BAD_GATEWAY = httpx.Response(502)
ACKED = {"error": "stale", "code": "STALE_OWNER", "outcome": "refused", "acked": True}


@pytest.fixture
def target(client, topic):
    return client.create_topic(f"{topic}-out", partitions=1)["name"]


def texts(client, topic):
    return [message.text for message in client.peek(topic)]


def lease(broker, topic):
    response = httpx.get(
        f"{broker.url}/v1/topics/{topic}/consume?max=100", headers={"X-Narad-Client": "test"}, trust_env=False
    )
    return [message["receipt_handle"] for message in response.json()["messages"]]


def test_the_output_of_a_handler_is_stored_once_and_its_input_is_acked(client, topic, target, drain):
    client.publish_batch(topic, [Outgoing(count, key="k", headers=TRACE) for count in range(4)])

    def handle(message):
        return Publish(target, [Outgoing(message.text, key="out")] * message.json())

    drain(topic, handle, concurrency=2, prefetch=10, duplicates=1)
    assert [(it.text, it.key, it.headers) for it in client.peek(target)] == [(it, "out", TRACE) for it in "122333"]
    assert counters(client, topic) == {"delivered": 4}


def test_a_lost_lease_stores_nothing(client, broker, topic, target, drain, caplog):
    client.publish(topic, 1)

    def handle(message):
        if message.cause == "first":
            url = f"{broker.url}/v1/topics/{topic}/ack?settle=release"
            httpx.post(url, json={"receipt_handles": [message.receipt_handle]}, trust_env=False)
        return Publish(target, [message.cause])

    drain(topic, handle)
    assert (texts(client, target), counters(client, topic)) == (["released"], {"delivered": 1})
    assert [record.levelname for record in caplog.records if record.name == "mortarmq"] == ["WARNING"]


@pytest.mark.parametrize(
    ("suffix", "messages", "error"),
    [
        ("-missing", [1], "NotFoundError"),
        ("", [1] * 1001, "InvalidRequestError"),
        ("", [b"x" * 2**20] * 40, "InvalidRequestError"),
        ("", [{1}], "TypeError"),
        ("", "text", "TypeError"),
    ],
    ids=["topic", "count", "size", "value", "list"],
)
def test_a_refused_output_nacks_with_the_error(client, topic, target, drain, suffix, messages, error):
    client.update_group(topic, max_attempts=1)
    client.publish(topic, 1)
    drain(topic, lambda _: Publish(target + suffix, messages))
    assert [(it.reason, it.error.partition(":")[0]) for it in client.list_dead_letters(topic)] == [("nacked", error)]
    assert texts(client, target) == []


def test_p8_the_next_message_of_a_key_waits_for_the_result_of_the_transaction(client, topic, target, drain):
    client.publish_batch(topic, [Outgoing(text, key="k") for text in "ab"])
    calls = []

    def handle(message):
        calls.append(message.text)
        return Publish("missing" if len(calls) == 1 else target, [message.text])

    drain(topic, handle, concurrency=2, prefetch=10)
    assert (calls, texts(client, target)) == (["a", "a", "b"], ["a", "b"])


def test_p8_a_transaction_does_not_overtake_an_earlier_ack(client, connect, relay, topic, target, drain):
    client.publish_batch(topic, [Outgoing(text, key="k") for text in "ab"])
    routes = []

    def intercept(route, forward):
        time.sleep(0.3 if route == "work" else 0)
        routes.append(kind_of(route, response := forward()))
        return response

    relay.intercept = intercept
    drain(topic, lambda it: it.text == "b" and Publish(target, [1]), client=connect(relay.url), prefetch=10)
    assert [route for route in routes if route in ("ack", "transaction")] == ["ack", "transaction"]


@pytest.mark.parametrize("outage", [0, 2.5])
def test_a_transaction_whose_response_is_lost_is_stored_once(
    client, connect, relay, topic, target, drain, caplog, outage
):
    client.publish_batch(topic, [Outgoing(text, key="k") for text in "ab"])
    ends = []

    def intercept(route, forward):
        response = forward()
        if route == "transaction" and not ends:
            ends.append(time.monotonic() + outage)
            return BAD_GATEWAY
        return BAD_GATEWAY if route == "transaction" and time.monotonic() < ends[0] else response

    relay.intercept = intercept
    options = {"client": connect(relay.url, timeout=2), "prefetch": 10, "lease": 2}
    drain(topic, lambda message: Publish(target, [f"{message.text} {message.cause}"]), **options)
    assert (texts(client, target), counters(client, topic)) == (["a first", "b first"], {"delivered": 2})
    assert "lost" not in caplog.text
    assert "dropped" not in caplog.text


def test_a_transaction_keeps_its_lease_until_the_broker_accepts_it(client, connect, relay, topic, target, drain):
    client.publish(topic, 1)
    end = time.monotonic() + 4
    relay.intercept = lambda route, forward: BUSY if route == "transaction" and time.monotonic() < end else forward()
    drain(topic, lambda message: Publish(target, [message.cause]), client=connect(relay.url, timeout=2), lease=1.5)
    assert texts(client, target) == ["first"]


def test_a_stop_waits_for_a_transaction_beyond_the_grace_period(client, connect, relay, topic, target, start):
    client.publish(topic, 1)
    routes = []

    def intercept(route, forward):
        routes.append(route)
        time.sleep(2 if route == "transaction" else 0)
        return forward()

    relay.intercept = intercept
    run = start(topic, lambda _: Publish(target, [1]), client=connect(relay.url), grace=0)
    until(lambda: "transaction" in routes)
    run.stop()
    run.result()
    assert (texts(client, target), counters(client, topic)) == (["1"], {"delivered": 1})


def test_the_plain_call_commits_all_or_nothing_and_only_once(client, connect, broker, topic, target):
    client.publish_batch(topic, range(4))
    first, second, third, fourth = lease(broker, topic)
    with pytest.raises(NotFoundError):
        client.ack_and_publish(topic, [first, second], "missing", ["x"])
    published = client.ack_and_publish(topic, [first, second], target, ["a", "b"])
    assert [it[:3] for it in published] == [(0, 1, False), (0, 2, False)]
    for handles, acked in [([first, second], True), ([second, third], False)]:
        with pytest.raises(StaleLeaseError) as caught:
            client.ack_and_publish(topic, handles, target, ["x"])
        assert (caught.value.code, caught.value.acked) == ("STALE_OWNER", acked)
    with proxy_to(urlsplit(broker.url).port) as proxy:
        proxy.drop_response.set()
        assert connect(proxy.endpoint).ack_and_publish(topic, [third, fourth], target, ["c"]) is None
    assert (texts(client, target), counters(client, topic)) == (["a", "b", "c"], {"delivered": 4})


def test_p4_an_idempotent_function_that_returns_output_records_nothing(tmp_path):
    once, calls = sqlite.idempotent(tmp_path / "db", scope="test", key=lambda _: 1), []
    with pytest.raises(TypeError, match="must not return Publish"):
        once(lambda *_: Publish("next", [1]))(Delivery(b""))
    once(lambda message, _: calls.append(message))(Delivery(b""))
    assert len(calls) == 1


@pytest.mark.parametrize("fields", [{}, {"committed": True}, {"committed": False}])
def test_plain_ack_confirms_no_commit(connect, stub, fields):
    stub.responses = [(502, {}, ""), (410, {}, json.dumps(ACKED | fields))]
    client = connect(stub.url)
    if fields.get("committed", True):
        assert client.ack_and_publish("in", ["handle"], "out", [1]) is None

    with pytest.raises(StaleLeaseError) as caught:
        client.ack_and_publish("in", ["handle"], "out", [1])
    assert (caught.value.acked, caught.value.committed) == (True, fields.get("committed"))


def test_worker_warns_of_plain_ack(client, connect, relay, topic, target, drain, caplog):
    client.publish(topic, 1)

    def intercept(route, forward):
        if route != "transaction":
            return forward()
        if "commit a transaction" not in caplog.text:
            return BAD_GATEWAY

        client.purge(topic)
        return httpx.Response(410, json=ACKED | {"committed": False})

    relay.intercept = intercept
    drain(topic, lambda _: Publish(target, [1]), client=connect(relay.url, timeout=2))
    assert "dropped the output" in caplog.text
