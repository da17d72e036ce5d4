import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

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

test("P8: a handler that ignores its timeout keeps its slot, its lease and its key", async (t) => {
  async function check(options) {
    const [topic, events] = [await newTopic({ max_attempts: 2 }), []];
    await client.publishBatch(
      topic,
      batchOf(2, () => "k"),
    );
    const handle = async (message) => {
      events.push(`${message.json()} ${message.cause}`);
      if (events.length === 1) await sleep(6000);
      events.push("end");
    };

    const { log, done } = start(t, topic, handle, {
      ...options,
      handlerTimeoutMs: 50,
      leaseMs: 5000,
      untilEmpty: true,
    });
    await done;
    assert.deepEqual(events, ["0 first", "end", "0 nacked", "end", "1 first", "end"]);
    assert.match(log[0], /the handler of 0:1 has not stopped after its timeout, and keeps its slot and its lease/);
  }
  await Promise.all([{ prefetch: 10 }, { concurrency: 2 }].map(check));
});

test("a hung handler keeps its slot, while the others go on", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(1));
  let [running, mostRunning] = [0, 0];
  const handle = async ({ sequence }) => {
    mostRunning = Math.max(mostRunning, ++running);
    await (sequence === 1 ? hang() : undefined);
    running--;
  };

  const { log } = start(t, topic, handle, { concurrency: 2, handlerTimeoutMs: 50, graceMs: 0 });
  await until(() => /has not stopped/.test(log));
  await client.publishBatch(topic, batchOf(5));
  await until(async () => (await counters(topic)).delivered === 5);
  assert.deepEqual([mostRunning, await counters(topic)], [2, { delivered: 5, depth: 1, in_flight: 1 }]);
});

test("a handler that ignores its lost lease keeps its slot", async (t) => {
  const [topic, events] = [await newTopic(), []];
  await client.publish(topic, "lost");
  const handle = async (message) => {
    events.push(message.text());
    if (message.text() === "lost")
      await once(message.signal, "abort").then(() => until(() => /has not stopped/.test(log)));
    events.push("end");
  };

  const { log } = start(t, topic, handle, { prefetch: 1, leaseMs: 5000 });
  await until(() => events.length);
  await client.purge(topic);
  await client.publish(topic, "next");
  await until(() => events.length === 4);
  assert.deepEqual(events, ["lost", "end", "next", "end"]);
  assert.match(log.join(), /has not stopped after its lease was lost/);
});

test("hung handlers in every slot fail the run", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(110));

  const options = { handlerTimeoutMs: 1, concurrency: 100, prefetch: 10, graceMs: 200 };
  await assert.rejects(drain(t, topic, hang, options), /handlers that do not stop hold all 100 slots/);
  assert.deepEqual(await counters(topic), { depth: 110, in_flight: 100 });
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
