import assert from "node:assert/strict";
import { test } from "node:test";

import { Postpone } from "mortarmq";

import { client, counters, drain, newTopic } from "./support.js";

test("postponing costs no attempt", async (t) => {
  const topic = await newTopic({ max_attempts: 1 });
  await client.publish(topic, 1);
  const attempts = [];

  const started = performance.now();
  await drain(t, topic, (message) => {
    attempts.push(message.attempt);
    if (attempts.length === 1) throw new Postpone({ delayMs: 300 });
    if (attempts.length === 2) assert.throws(() => message.postpone(0), Postpone);
  });

  assert(performance.now() - started >= 300);
  assert.deepEqual(attempts, [1, 1, 1]);
  assert.deepEqual(await counters(topic), { delivered: 1 });
});

test("a timestamp in place of a delay is refused", () => {
  assert.throws(() => new Postpone({ delayMs: Date.now() + 60_000 }), /looks like a timestamp/);
});

test("a returned Postpone is no ack", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);

  const handle = () => new Postpone({ delayMs: 1 });
  await assert.rejects(drain(t, topic, handle), /instead of throwing/);
  assert.deepEqual(await counters(topic), { depth: 1 });
});
