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

for (const isInStep of [false, true]) {
  test(`a drain skips the pause of a key only with skipDelays${isInStep ? ", in a step" : ""}`, async () => {
    const { app } = newApp();
    const calls = [];
    function call(customer) {
      const isFirst = !calls.includes(customer);
      calls.push(customer);
      if (customer === "acme" && isFirst) throw new Postpone({ delayMs: 3_600_000, pauseKey: true });
    }
    const task = app.task(newName(), (key, { step }) => (isInStep ? step.run("call", () => call(key)) : call(key)));
    for (const key of ["acme", "nova", "acme", "nova"]) await task.enqueue(key, { key });

    await app.drain();
    assert.deepEqual(calls.toSorted(), ["acme", "nova", "nova"]);
    assert.equal(await app.drain({ skipDelays: true }), 2);
  });
}

for (const [options, key, message] of [
  [{}, undefined, /needs a job with a key/],
  [{ fair: false }, "acme", /a task with fair: false cannot/],
  [{ unique: true }, undefined, /a unique or debounced task cannot/],
]) {
  test(`pauseKey is refused: ${message.source}`, async () => {
    const { app } = newApp();
    const task = app.task(newName(), { maxAttempts: 1, ...options }, () => {
      throw new Postpone({ delayMs: 3_600_000, pauseKey: true });
    });
    const job = await task.enqueue(1, { key });

    await assert.rejects(app.drain(), { name: "TypeError", message });
    assert.match((await job.status()).last_error, message);
  });
}

test("onDead cannot pause a key", async () => {
  const { app } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, () => Promise.reject(new Error("declined")));
  task.onDead(() => Promise.reject(new Postpone({ delayMs: 3_600_000, pauseKey: true })));
  await task.enqueue(1, { key: "acme" });

  const drainTwice = () => app.drain().catch(() => app.drain({ skipDelays: true }));
  await assert.rejects(drainTwice(), /an onDead handler cannot use pauseKey/);
});

test("a wrong pause fails where it is thrown", () => {
  assert.throws(() => new Postpone({ delayMs: 86_400_001, pauseTask: true }), /from 0 to 86400000/);
  assert.throws(() => new Postpone({ delayMs: Date.now(), pauseTask: true }), /looks like a timestamp/);
  assert.throws(() => new Postpone({ delayMs: 1, pauseTask: "yes" }), /pauseTask must be true or false/);
  assert.throws(() => new Postpone({ delayMs: 86_400_001, pauseKey: true }), /from 0 to 86400000/);
  assert.throws(() => new Postpone({ delayMs: 1, pauseKey: "acme" }), /pauseKey must be true or false/);
  assert.throws(() => new Postpone({ delayMs: 1, pauseKey: true, pauseTask: true }), /cannot be combined/);
});

for (const option of ["pauseTask", "pauseKey"]) {
  test(`a plain worker refuses ${option}`, async (t) => {
    const topic = await newTopic({ max_attempts: 1 });
    const { id } = await client.publish(topic, 1);
    let calls = 0;
    await drain(t, topic, () => ++calls === 1 && Promise.reject(new Postpone({ delayMs: 1, [option]: true })));
    assert.match((await client.job(id)).last_error, new RegExp(`only a task can use ${option}`));
  });
}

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
