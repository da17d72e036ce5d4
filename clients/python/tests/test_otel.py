"""Spans, as the OpenTelemetry SDK exports them."""

import asyncio

import pytest
from opentelemetry import baggage, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from mortarmq import NotFoundError, Publish
from mortarmq.otel import OpenTelemetry

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@pytest.fixture
def exporter():
    return InMemorySpanExporter()


@pytest.fixture
def spans(exporter):
    return lambda name: [span for span in exporter.get_finished_spans() if span.name == name]


@pytest.fixture
def client(connect, broker, exporter):
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return connect(broker.url, tracing=OpenTelemetry(provider))


def test_trace_follows_a_job(client, broker, topic, drain, spans):
    target = client.create_topic(f"{topic}-next")["name"]
    client.publish(topic, "abc")
    current = []

    def handle(message):
        current.append(trace.get_current_span().get_span_context())
        return Publish(target, [1, 2])

    drain(topic, handle)
    (send,) = spans(f"send {topic}")
    (process,) = spans(f"process {topic}")
    (output,) = spans(f"send {target}")

    assert (send.kind.name, process.kind.name) == ("PRODUCER", "CONSUMER")
    assert send.context.span_id == process.parent.span_id == process.links[0].context.span_id
    assert current == [process.context] == [output.parent]
    assert [it.traceparent.split("-")[2] for it in client.peek(target)] == [f"{output.context.span_id:016x}"] * 2

    assert output.attributes["messaging.batch.message_count"] == 2
    assert process.attributes["messaging.consumer.group.name"] == "default"
    assert dict(send.attributes) == {
        "messaging.system": "mortarmq",
        "messaging.operation.type": "send",
        "messaging.operation.name": "send",
        "messaging.destination.name": topic,
        "messaging.destination.partition.id": "0",
        "messaging.message.id": "0:1",
        "messaging.mortarmq.job.id": client.peek(topic)[0].id,
        "server.address": "127.0.0.1",
        "server.port": int(broker.url.rpartition(":")[2]),
    }


@pytest.mark.parametrize(("traceparent", "links"), [(TRACEPARENT, 1), ("invalid", 0)])
def test_own_context_stays(client, topic, drain, spans, traceparent, links):
    client.publish(topic, 1, headers={"traceparent": traceparent, "baggage": "user=ada"})
    seen = []
    drain(topic, lambda message: seen.append((message.traceparent, baggage.get_baggage("user"))))

    assert seen == [(traceparent, "ada")]
    assert [len(spans(f"{name} {topic}")[0].links) for name in ("send", "process", "ack")] == [links] * 3


def test_failures_are_errors(client, topic, drain, spans):
    with pytest.raises(NotFoundError):
        client.publish("missing", 1)
    assert spans("send missing")[0].attributes["error.type"] == "UNKNOWN_TOPIC"

    async def handle(message):
        if message.cause == "first":
            message.postpone(0)
        if message.attempt == 1:
            raise ValueError
        while message.attempt == 2 and not message.lease_lost:
            await asyncio.sleep(0.01)

    client.publish(topic, 1)
    drain(topic, handle, handler_timeout=1)
    results = [(span.status.is_ok, span.attributes.get("error.type")) for span in spans(f"process {topic}")]
    assert results == [(True, None), (False, "ValueError"), (False, "HandlerTimeoutError"), (True, None)]


def test_trace_follows_a_route(client, topic, spans):
    client.create_exchange(topic, "fanout")
    client.bind(topic, topic=topic)
    client.route(topic, 1)

    (send,) = spans(f"send {topic}")
    assert f"{send.context.span_id:016x}" in client.peek(topic)[0].traceparent
