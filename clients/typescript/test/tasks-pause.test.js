import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App, Postpone } from "mortarmq/tasks";

import { gate, newApp, newName, polls, proxied, warnings, work } from "./support-tasks.js";
import { batchOf, client, drain, newTopic, until } from "./support.js";

test("no job starts after the first asks for a pause", async (t) => {
  const { app } = newApp();
  let isThrottled = true;
  let callsAtFirstAnswer;
  let calls = 0;
  const task = app.task(newName(), async () => {
    calls++;
    await sleep(calls % 8 === 1 ? 50 : 100);
    if (!isThrottled) return;
    callsAtFirstAnswer ??= calls;
    throw new Postpone({ delayMs: 3_600_000, pauseTask: true });
  });
  const other = app.task(newName(), () => "runs");
  await task.enqueue();
  await client.publishBatch(task.name, batchOf(39));

  await work(t, app, { concurrency: 8 });
  await until(async () => callsAtFirstAnswer && (await client.getGroup(task.name)).in_flight === 0);
  assert.equal(await (await other.enqueue()).result(), "runs");
  assert.equal(calls, callsAtFirstAnswer);
  assert((await client.getGroup(task.name)).resumes_in_ms > 3_000_000);

  isThrottled = false;
  await client.resume(task.name);
  await until(() => calls === 40);
});

test("a job that arrives before the pause is confirmed is released", async (t) => {
  const [throttled, arrived, delivered] = [gate(), gate(), gate()];
  const own = await proxied(t, async (url, text) => {
    if (url !== "/v1/work" || !text.includes(Buffer.from('"second"').toString("base64"))) return;
    arrived.open();
    await delivered;
  });
  const app = new App(own);
  const seen = [];
  const task = app.task(newName(), async (name) => {
    seen.push(name);
    await throttled;
    throw new Postpone({ delayMs: 3_600_000, pauseTask: true });
  });
  await task.enqueue("first");
  await work(t, app, { concurrency: 2 });
  await until(async () => seen.length === 1 && (await polls(task.name)));

  const second = await task.enqueue("second");
  await arrived;
  throttled.open();
  await until(async () => (await client.getGroup(task.name)).paused);
  delivered.open();
  await until(async () => (await second.status()).state_name !== "running");
  assert.deepEqual(seen, ["first"]);
});

test("a drain skips a pause only with skipDelays", async () => {
  const { app } = newApp();
  let calls = 0;
  const task = app.task(newName(), () => {
    if (++calls === 1) throw new Postpone({ delayMs: 3_600_000, pauseTask: true });
  });
  for (const n of [1, 2]) await task.enqueue(n);

  assert.equal(await app.drain(), 1);
  assert.equal(await app.drain({ skipDelays: true }), 2);
});

test("a wrong pause fails where it is thrown", () => {
  assert.throws(() => new Postpone({ delayMs: 86_400_001, pauseTask: true }), /from 0 to 86400000/);
  assert.throws(() => new Postpone({ delayMs: Date.now(), pauseTask: true }), /looks like a timestamp/);
  assert.throws(() => new Postpone({ delayMs: 1, pauseTask: "yes" }), /pauseTask must be true or false/);
});

test("a plain worker refuses pauseTask", async (t) => {
  const topic = await newTopic({ max_attempts: 1 });
  const { id } = await client.publish(topic, 1);
  let calls = 0;
  await drain(t, topic, () => ++calls === 1 && Promise.reject(new Postpone({ delayMs: 1, pauseTask: true })));
  assert.match((await client.job(id)).last_error, /only a task can use pauseTask/);
});

test("a client pauses for a duration", async (t) => {
  const topic = await newTopic();
  for (const args of [[30], ["default", 30]]) {
    await assert.rejects(client.pause(topic, ...args), { name: "TypeError", message: /durationMs/ });
  }
  await assert.rejects(client.pause(topic, { durationMs: 0 }), /durationMs must be above 0/);

  const texts = warnings(t);
  assert((await client.pause(topic, { durationMs: 300 })).paused);
  await until(async () => !(await client.getGroup(topic)).paused);
  assert((await client.pause(topic, "default", { durationMs: 3_600_000 })).resumes_in_ms > 3_000_000);
  assert.deepEqual(texts, []);

  await client.pause(topic);
  await client.pause(topic, { durationMs: 1 });
  assert.match(texts.join(), /is paused until `resume`/);
});
