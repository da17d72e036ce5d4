import assert from "node:assert/strict";
import { hostname } from "node:os";
import { test } from "node:test";

import { Client, Publish } from "mortarmq";

import { client, drain, failure, newTopic, start, stub, until } from "./support.js";

const FIRST = { partition: 0, sequence: 1 };

test("cancel and run now", async (t) => {
  const topic = await newTopic();
  const first = await client.publish(topic, "a", { delayMs: 3_600_000 });
  const second = await client.publish(topic, "b", { delayMs: 3_600_000 });
  assert.equal((await client.job(topic, first)).state_name, "delayed");
  assert((await client.reschedule(topic, second, 7_200_000)).due_in_ms > 3_600_000);

  assert.equal((await client.cancel(topic, first)).state_name, "canceled");
  assert.equal((await client.cancel(topic, first, { group: "default" })).state_name, "canceled");
  await client.runNow(topic, second);

  const seen = [];
  await drain(t, topic, (message) => seen.push(message.text()));
  assert.deepEqual(seen, ["b"]);
  await assert.rejects(client.cancel(topic, second), { name: "JobConflictError", state: "acked" });
});

test("a cancel survives a lost response", async (t) => {
  const job = { state_name: "canceled" };
  const { url } = await stub(t, [502, ""], failure(409, "JOB_CONFLICT", "refused", { job }));
  assert.deepEqual(await new Client(url).cancel("t", FIRST), job);
});

test("a bad position is named", async () => {
  const topic = await newTopic();
  for (const position of ["0:1", 1, null, { partition: 0, offset: 1 }, { partition: 0, sequence: 0 }]) {
    await assert.rejects(client.cancel(topic, position), /position/);
  }
  await assert.rejects(client.cancel(topic, { ...FIRST, topic: "other" }), /is in the topic other/);
  await assert.rejects(client.cancel(topic, FIRST, "billing"), /options must be an object/);
  await assert.rejects(client.job(topic, FIRST), { code: "UNKNOWN_JOB" });
  await assert.rejects(client.job(topic, FIRST, { group: "missing" }), { code: "UNKNOWN_GROUP" });
});

test("a missing route names its causes", async (t) => {
  const { url } = await stub(t, [404, "404 page not found"]);
  await assert.rejects(new Client(url).cancel("t", FIRST), /Check that the URL .* not older than this client/);
});

test("priorities", async (t) => {
  const topic = await newTopic();
  await assert.rejects(client.publish(topic, 1, { priority: 1 }), /InvalidRequestError.*priorit/);
  await assert.rejects(client.ensureTopic(topic, { max_priority: 2 }), /max_priority=0, not 2/);

  const ranked = await newTopic({ partitions: null, max_priority: 2 });
  await client.publish(ranked, "low");
  await client.publish(ranked, "middle", { priority: 1 });
  await client.publish(topic, 1);
  await drain(t, topic, () => new Publish(ranked, [{ value: "high", priority: 2 }]));

  const seen = [];
  await drain(t, ranked, (message) => seen.push(`${message.text()} ${message.priority}`));
  assert.deepEqual(seen, ["high 2", "middle 1", "low 0"]);
});

test("pause and resume", async (t) => {
  const topic = await newTopic();
  assert((await client.pause(topic)).paused);
  const published = await client.publish(topic, 1);
  const done = drain(t, topic, () => {});
  assert.equal((await client.job(topic, published)).reason, "paused");

  assert(!(await client.resume(topic)).paused);
  await done;
});

test("schedules", async () => {
  const topic = await newTopic();
  const names = async (only) => (await client.schedules(only)).map(({ name }) => name);
  await client.setSchedule(topic, "tick", "text", { intervalMs: 1000, key: "é", headers: { a: "b" } });
  await client.setSchedule(topic, "leap", { n: 1 }, { cron: "0 9 29 2 *", timeZone: "Europe/Berlin" });
  assert.deepEqual(await names(), ["leap", "tick"]);
  assert.equal((await client.getSchedule(topic, "leap")).time_zone, "Europe/Berlin");

  await until(async () => (await client.peek(topic)).length);
  const [message] = await client.peek(topic);
  assert.deepEqual([message.text(), message.key, message.headers.a], ["text", "é", "b"]);

  await client.deleteSchedule(topic, "tick");
  assert.deepEqual(await names(topic), ["leap"]);
  await assert.rejects(client.setSchedule(topic, "bad", 1, { cron: "@daily", tz: "UTC" }), /unknown name "tz"/);
});

test("a worker is named", async (t) => {
  const topic = await newTopic();
  start(t, topic, () => {});

  await until(async () => (await client.getGroup(topic)).workers);
  assert.equal((await client.getGroup(topic)).workers[0].client, `mortarmq-js ${hostname()}:${process.pid}`);
});
