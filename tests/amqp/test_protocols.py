"""Messages between AMQP and the other protocols."""

import struct

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from support import get


def table(*entries):
    fields = b"".join(bytes([len(name)]) + name + value for name, value in entries)
    return len(fields).to_bytes(4) + fields


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("padding", [0, 20_000])
def test_properties_arrive_byte_for_byte(confirming, queue, monkeypatch, padding):
    headers = table(
        (b"unsorted", b"b\xff"),
        (b"float", b"f" + struct.pack(">f", 0.1)),
        (b"nested", b"F" + table((b"z", b"V"), (b"a", b"u\x00\x01"))),
        (b"bytes", b"x" + padding.to_bytes(4) + b"\xfe" * padding),
    )
    sent = b"\x24\x00" + headers + b"\x02\xff\x00"
    monkeypatch.setattr(BasicProperties, "encode", lambda _: [sent])
    monkeypatch.setattr(BasicProperties, "decode", lambda self, data, offset=0: setattr(self, "raw", data[offset:]))

    confirming.basic_publish("", queue, "body")
    _, properties, body = get(confirming, queue)
    assert (properties.raw, body) == (sent, b"body")


@pytest.mark.parametrize("padding", [0, 20_000])
def test_http_gets_the_body_and_text_headers(node, confirming, queue, padding):
    properties = BasicProperties(correlation_id="c1", headers={"count": 3, "padding": "x" * padding})
    confirming.basic_publish("", queue, "body", properties)

    message = node.http("GET", f"/v1/topics/{queue}/consume").json()
    assert message["payload"] == "body"

    headers = {header["name"]: header.get("value") for header in message["headers"]}
    assert headers.items() >= {"correlation-id": "c1", "count": "3"}.items()


def test_amqp_gets_the_messages_of_other_protocols(node, channel, queue):
    channel.queue_bind(queue, "amq.topic", f"{queue}.*")
    node.http("POST", f"/v1/exchanges/amq.topic/produce?routing_key={queue}.eu", b"routed")
    node.rows("pub", queue, "plain", "--header", "color=red")

    method, _, body = get(channel, queue)
    assert (method.exchange, method.routing_key, body) == ("amq.topic", f"{queue}.eu", b"routed")

    method, properties, body = get(channel, queue)
    assert (method.exchange, method.routing_key, body) == ("", queue, b"plain")
    assert (properties.delivery_mode, properties.headers) == (2, {"color": "red"})


def test_keys_from_a_header_take_turns(node, confirming, queue):
    node.http("PATCH", f"/v1/topics/{queue}", {"max_leases_per_key": 1})
    for key in ["loud"] * 50 + ["quiet"]:
        confirming.basic_publish("", queue, key, BasicProperties(headers={"x-mortarmq-key": key}))

    received = [confirming.basic_get(queue) for _ in range(3)]
    assert [body for _, _, body in received] == [b"loud", b"quiet", None]
    assert received[1][1].headers == {"x-mortarmq-key": "quiet"}


def test_key_survives_dead_lettering(node, confirming, queue, name):
    source = f"{name}-source"
    confirming.queue_declare(source, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
    confirming.queue_bind(source, "amq.direct", source)
    node.http("PATCH", f"/v1/topics/{queue}", {"fair": True})
    confirming.basic_publish("amq.direct", source, "body", BasicProperties(headers={"x-mortarmq-key": "acme"}))
    confirming.basic_reject(get(confirming, source)[0].delivery_tag, requeue=False)

    get(confirming, queue)
    keys = node.http("GET", f"/v1/topics/{queue}/groups/default/keys").json()["keys"]
    assert [row["key"] for row in keys] == ["acme"]


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("key", [7, "k" * 256])
def test_invalid_key_is_refused(confirming, queue, key):
    with pytest.raises(ChannelClosedByBroker, match="x-mortarmq-key must be a string of at most 255 bytes"):
        confirming.basic_publish("", queue, "body", BasicProperties(headers={"x-mortarmq-key": key}))
