"""Confirms, returns and refused publishes."""

import pytest
from pika import BasicProperties
from pika.exceptions import UnroutableError

from harness import until
from support import declare, drain, get, ready, receive, refused


def test_pipelined_confirms_cover_each_publish_once(connection, channel, queue):
    full = declare(channel, max_length=1, overflow="reject-publish")
    channel.basic_publish("", full, b"before confirms")

    unconfirmed = set(range(1, 3001))
    nacked = set()

    def on_confirm(frame):
        last = frame.method.delivery_tag
        assert last in unconfirmed
        tags = {tag for tag in unconfirmed if tag <= last} if frame.method.multiple else {last}
        unconfirmed.difference_update(tags)
        if frame.method.NAME == "Basic.Nack":
            nacked.update(tags)

    # The blocking channel would wait for each confirm.
    channel._impl.confirm_delivery(on_confirm)
    for tag in range(1, 3001):
        channel._impl.basic_publish("", queue if tag % 1000 else full, b"")

    until(lambda: connection.sleep(0.05) or not unconfirmed)
    assert nacked == {1000, 2000, 3000}
    assert ready(channel, queue) == 2997


def test_order_holds_across_exchanges(channel, queue):
    channel.queue_bind(queue, "amq.direct", queue)
    bodies = [b"%d" % number for number in range(3000)]

    for number, body in enumerate(bodies):
        channel.basic_publish("amq.direct" if number % 3 else "", queue, body)

    assert [body for _, _, body in receive(channel, queue, len(bodies))] == bodies


@pytest.mark.parametrize("size", [0, 131_064, 131_065, 12 << 20])
def test_body_sizes(confirming, queue, size):
    body = (bytes(range(251)) * (size // 251 + 1))[:size]
    confirming.basic_publish("", queue, body)
    assert drain(confirming, queue) == [body]


@pytest.mark.parametrize("exchange", ["", "amq.direct"])
@pytest.mark.parametrize("padding", [0, 8000])
def test_only_a_mandatory_message_is_returned(confirming, name, exchange, padding):
    properties = BasicProperties(message_id="m", headers={"padding": "x" * padding})
    confirming.basic_publish(exchange, name, b"dropped")

    with pytest.raises(UnroutableError) as caught:
        confirming.basic_publish(exchange, name, b"returned", properties, mandatory=True)

    [message] = caught.value.messages
    assert (message.method.reply_code, message.method.reply_text) == (312, "NO_ROUTE")
    assert (message.method.exchange, message.method.routing_key) == (exchange, name)
    assert (message.properties, message.body) == (properties, b"returned")


def test_cc_and_bcc_add_queues(confirming, queue):
    copied = declare(confirming)
    hidden = declare(confirming)

    headers = {"CC": [copied, queue], "BCC": [hidden, "absent"]}
    confirming.basic_publish("", queue, b"", BasicProperties(headers=headers))

    for target in (queue, copied, hidden):
        method, properties, _ = get(confirming, target)
        assert (method.routing_key, method.message_count, properties.headers) == (queue, 0, {"CC": [copied, queue]})


def test_a_channel_publishes_to_a_recreated_queue(confirming, queue):
    for body in (b"first", b"second"):
        confirming.queue_declare(queue, durable=True)
        confirming.basic_publish("", queue, body, mandatory=True)
        assert drain(confirming, queue) == [body]

        confirming.queue_delete(queue)
        confirming.basic_publish("", queue, b"unroutable")


@pytest.mark.parametrize(
    ("code", "text", "exchange", "properties"),
    [
        (404, "no exchange 'absent' in vhost '/'", "absent", {}),
        (403, "internal", "internal", {}),
        (406, "user_id", "", {"user_id": "somebody else"}),
        (406, "expiration", "", {"expiration": "soon"}),
        (406, "CC", "", {"headers": {"CC": "not an array"}}),
        (406, "reply consumer does not exist", "", {"reply_to": "amq.rabbitmq.reply-to"}),
    ],
)
def test_a_refusal_keeps_earlier_work_and_discards_later(connection, channel, queue, code, text, exchange, properties):
    channel.exchange_declare("internal", internal=True)
    channel.basic_publish("", queue, b"unacked")
    method, _, _ = get(channel, queue)

    # These are written together.
    channel._impl.basic_publish("", queue, b"before")
    channel._impl.basic_publish(exchange, queue, b"refused", BasicProperties(**properties))
    channel._impl.basic_ack(method.delivery_tag)
    channel._impl.basic_publish("", queue, b"after")
    with refused(code, text):
        ready(channel, queue)

    assert drain(connection.channel(), queue) == [b"unacked", b"before"]


def test_an_exchange_that_another_channel_deleted(channel, confirming, name):
    channel.exchange_declare(name)
    confirming.basic_publish(name, "", b"")
    channel.exchange_delete(name)

    with refused(404, f"no exchange '{name}'"):
        confirming.basic_publish(name, "", b"")


@pytest.mark.parametrize("padding", [0, 200_000])
def test_a_schema_refuses_in_order(node, channel, confirming, name, padding):
    node.http("POST", "/v1/topics", {"name": name, "partitions": 1, "schema": {"type": "integer"}})

    for body in (b"1", b"2", b"true", b"3"):
        channel._impl.basic_publish("", name, body + b" " * padding)
    with refused(406):
        ready(channel, name)

    assert [int(body) for body in drain(confirming, name)] == [1, 2]


@pytest.mark.usefixtures("node")
def test_only_a_headers_exchange_needs_all_headers_to_fit(confirming):
    properties = BasicProperties(headers={f"h{number}": number for number in range(249)})
    confirming.basic_publish("amq.direct", "", b"", properties)

    with refused(406, "headers exchange"):
        confirming.basic_publish("amq.headers", "", b"", properties)


@pytest.mark.usefixtures("node")
def test_close_ok_confirms_publishes(connect, channel, queue):
    with connect() as connection:
        publisher = connection.channel()
        for _ in range(3000):
            publisher.basic_publish("", queue, b"")

    assert ready(channel, queue) == 3000
