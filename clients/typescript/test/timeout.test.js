import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Publish, Worker } from "mortarmq";

import { batchOf, client, counters, drain, newTopic, start, until } from "./support.js";

const hang = () => new Promise(() => {});

test("a timeout costs an attempt", async (t) => {
  const topic = await newTopic({ max_attempts: 2 });
  await client.publish(topic, 1);
  const reasons = [];

  const handle = async ({ signal }) => {
    await once(signal, "abort");
    reasons.push(signal.reason.name);
    return new Publish(topic, [{ value: "late" }]);
  };
  await drain(t, topic, handle, { handlerTimeoutMs: 100 });

  const [{ error }] = await client.listDeadLetters(topic);
  assert.equal(error, "HandlerTimeoutError: the handler exceeded its timeout of 100 ms");
  assert.deepEqual(reasons, ["HandlerTimeoutError", "HandlerTimeoutError"]);
  assert.equal((await client.peek(topic)).length, 1);
});

test("a hung handler frees its slot", async (t) => {
  const topic = await newTopic({ max_attempts: 1 });
  await client.publishBatch(
    topic,
    batchOf(3, () => "k"),
  );

  await drain(t, topic, (message) => message.json() || hang(), { handlerTimeoutMs: 50, prefetch: 10 });
  assert.deepEqual(await counters(topic), { delivered: 2, dlq: 1 });
});

test("hung handlers are bounded", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(100));

  await assert.rejects(drain(t, topic, hang, { handlerTimeoutMs: 1, concurrency: 100 }), /200 handlers have not/);
});

test("a slow handler is reported", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);

  const { log } = start(t, topic, hang, { leaseMs: 1000, graceMs: 0 });
  await until(() => log.some((line) => line.includes("the handler of 0:1 has run for 10 s")));
});

test("a bad timeout is named", () => {
  for (const handlerTimeoutMs of [0, -1, NaN, "5s", 2 ** 31]) {
    assert.throws(() => new Worker(client, "t", hang, { handlerTimeoutMs }), /handlerTimeoutMs must/);
  }
});
