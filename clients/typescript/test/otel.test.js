import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { propagation, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Publish } from "mortarmq";
import { OpenTelemetry } from "mortarmq/otel";
import { App } from "mortarmq/tasks";

import { newName } from "./support-tasks.js";
import { batchOf, broker, drain, newTopic } from "./support.js";

const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

const client = broker.client({ tracing: new OpenTelemetry() });
const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();

const spans = (name) => exporter.getFinishedSpans().filter((span) => span.name === name);
const id = (span) => span.spanContext().spanId;

test("a trace follows a job", async (t) => {
  const topic = await newTopic();
  const target = await newTopic();
  await client.publish(topic, "abc");

  let current;
  const handle = () => {
    current = trace.getActiveSpan();
    return new Publish(target, batchOf(2));
  };
  await drain(t, topic, handle, { client });
  const [send, process, output] = [`send ${topic}`, `process ${topic}`, `send ${target}`].flatMap(spans);

  assert.deepEqual([send.kind, process.kind], [SpanKind.PRODUCER, SpanKind.CONSUMER]);
  assert.deepEqual([process.parentSpanContext.spanId, process.links[0].context.spanId], [id(send), id(send)]);
  assert.deepEqual([id(current), output.parentSpanContext.spanId], [id(process), id(process)]);
  assert.equal((await client.peek(target))[1].traceparent.split("-")[2], id(output));

  assert.equal(output.attributes["messaging.batch.message_count"], 2);
  assert.equal(process.attributes["messaging.consumer.group.name"], "default");
  assert.deepEqual(send.attributes, {
    "messaging.system": "mortarmq",
    "messaging.operation.type": "send",
    "messaging.operation.name": "send",
    "messaging.destination.name": topic,
    "messaging.destination.partition.id": "0",
    "messaging.message.id": "0:1",
    "messaging.mortarmq.job.id": (await client.peek(topic))[0].id,
    "server.address": "127.0.0.1",
    "server.port": Number(new URL(broker.url).port),
  });
});

test("a message's own context stays", async (t) => {
  for (const [traceparent, links] of Object.entries({ [TRACEPARENT]: 1, invalid: 0 })) {
    const topic = await newTopic();
    await client.publish(topic, 1, { headers: { traceparent, baggage: "user=ada" } });
    const seen = [];
    const handle = (message) => seen.push(message.traceparent, propagation.getActiveBaggage().getEntry("user").value);
    await drain(t, topic, handle, { client });

    assert.deepEqual(seen, [traceparent, "ada"]);
    for (const name of ["send", "process", "ack"]) assert.equal(spans(`${name} ${topic}`)[0].links.length, links);
  }
});

test("failures are errors", async (t) => {
  await assert.rejects(client.publish("missing", 1));
  assert.equal(spans("send missing")[0].attributes["error.type"], "UNKNOWN_TOPIC");

  const topic = await newTopic();
  await client.publish(topic, 1);
  const handle = async (message) => {
    if (message.cause === "first") message.postpone(0);
    if (message.attempt === 1) throw new RangeError();
    if (message.attempt === 2) await once(message.signal, "abort");
  };
  await drain(t, topic, handle, { client, handlerTimeoutMs: 50 });

  const types = spans(`process ${topic}`).map((span) => span.attributes["error.type"]);
  assert.deepEqual(types, [undefined, "RangeError", "HandlerTimeoutError", undefined]);
});

test("a trace follows a route", async () => {
  const topic = await newTopic();
  await client.createExchange("events", "fanout");
  await client.bind("events", { topic });
  await client.route("events", 1);

  assert.deepEqual(spans("send events").map(id), [(await client.peek(topic))[0].traceparent.split("-")[2]]);
});

test("a suspension ends its span without an error, and children join the trace", async () => {
  const app = new App(client);
  const child = app.task(newName(), () => 1);
  const parent = app.task(newName(), async (_input, { step }) => {
    await step.sleep("nap", 60_000);
    await step.map("children", child, [1, 2]);
  });
  await parent.enqueue();
  await app.drain({ skipDelays: true, raiseErrors: true });

  const runs = spans(`process ${parent.name}`);
  assert.deepEqual(
    runs.map(({ status }) => status.code),
    [SpanStatusCode.UNSET, SpanStatusCode.UNSET],
  );
  const { traceId } = runs[0].spanContext();
  assert.deepEqual(
    spans(`process ${child.name}`).map((span) => span.spanContext().traceId),
    [traceId, traceId],
  );
});
