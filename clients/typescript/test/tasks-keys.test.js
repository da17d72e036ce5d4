// The options of a task that concern keys. The Python client's tests compare the keys that both clients derive.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";
import { z } from "zod";

import { newName, warnings, work } from "./support-tasks.js";
import { batchOf, client, until } from "./support.js";

/** A release of an application that has one task. */
function release(options, name = newName()) {
  const app = new App(client);
  return { app, name, task: app.task(name, options, (input) => input) };
}

async function deploy(t, options, name) {
  await (await work(t, release(options, name).app)).stop();
}

async function keyOf(job) {
  const { topic, partition, sequence } = await client.job(job);
  return (await client.peek(topic, { partition, start: sequence, limit: 1 }))[0].key;
}

test("keys take turns", async () => {
  const app = new App(client);
  const runs = [];
  const mail = app.task(newName(), (to) => void runs.push(to));
  for (const key of `${"a".repeat(20)}b`) await mail.enqueue(key, { key });

  assert.equal(await app.drain(), 21);
  assert(runs.indexOf("b") < 2, runs.join(""));
});

test("limits per key follow the options", async (t) => {
  const { name, task } = release({ maxLeasesPerKey: 2, keyIntervalMs: 60_000 });
  async function settings() {
    const { fair, max_leases_per_key, key_interval_ms } = (await client.getGroup(name)).settings;
    return [fair, max_leases_per_key, key_interval_ms];
  }

  await task.enqueue();
  assert.deepEqual(await settings(), [true, 2, 60_000]);
  await deploy(t, { maxLeasesPerKey: 3 }, name);
  assert.deepEqual(await settings(), [true, 3, 60_000]);
  await deploy(t, { fair: false }, name);
  assert.deepEqual(await settings(), [false, 0, 0]);
});

test("drain waits for the key interval", async () => {
  const { app, task } = release({ keyIntervalMs: 300 });
  for (const value of [1, 2, 3]) await task.enqueue(value, { key: "a" });
  assert.equal(await app.drain(), 3);
});

test("unique runs the last job of each key", async () => {
  const { app, name, task } = release({ unique: true });
  const jobs = [];
  for (const value of [1, 2, 1]) jobs.push(await task.enqueue(value));
  for (const value of [3, 4, 5]) jobs.push(await task.enqueue(value, { uniqueKey: "k" }));

  // No worker has started yet.
  await until(async () => (await client.getGroup(name)).depth === 3);
  assert.equal((await jobs[0].status()).superseded_by.id, jobs[2].id);
  assert.equal(await app.drain(), 3);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result({ timeoutMs: 0 }))), [1, 2, 1, 5, 5, 5]);
});

test("a unique task refuses key, and no other takes uniqueKey", async () => {
  for (const options of [{ unique: true }, { debounceMs: 1 }, { unique: true, ordered: true }]) {
    const { task } = release(options);
    await assert.rejects(task.enqueue(1, { key: "acme" }), /\{ uniqueKey \}/);
    await assert.rejects(task.enqueueMany([1], { key: "acme" }), /\{ uniqueKey \}/);
  }
  await assert.rejects(release({}).task.enqueue(1, { uniqueKey: "acme" }), /uniqueKey has no effect without unique/);
});

test("uniqueKey supersedes a job of the previous release", async () => {
  const { app, name, task } = release({ unique: true });
  await app.drain();
  const old = await client.publish(name, "1", { key: "k", headers: { "mortarmq-unique": name } });
  await task.enqueue(2, { uniqueKey: "k" });
  assert.deepEqual([await app.drain(), await app.job(old.id).result()], [1, 2]);
});

test("the key of a parent supersedes no child", async () => {
  for (const unique of [true, false]) {
    const { app, task } = release({ unique });
    const parent = app.task(newName(), { unique: true }, async (_, { step }) =>
      step.wait("all", await step.map("each", task, [0, 1, 2, 3, 4])),
    );
    const job = await parent.enqueue({}, { uniqueKey: "acme" });
    await app.drain();
    assert.deepEqual(await job.result(), [0, 1, 2, 3, 4]);
  }
});

test("a job that would never run in time is refused", async () => {
  const { app, task } = release({});
  const [soon, distant] = [1, 57 * 365].map((days) => new Date(Date.now() + days * 86_400_000));
  await assert.rejects(task.enqueue(1, { delayMs: 2, ttlMs: 1 }), /dropped before it is due/);
  await assert.rejects(task.enqueue(1, { runAt: soon, ttlMs: 1 }), /dropped before it is due/);
  await assert.rejects(release({ debounceMs: 60 }).task.enqueue(1, { ttlMs: 1 }), /dropped before it is due/);
  await assert.rejects(task.enqueue(1, { delayMs: Date.now() }), /looks like a timestamp/);
  assert.equal((await (await task.enqueue(1, { runAt: distant })).status()).state_name, "delayed");

  await app.task(newName(), { maxAttempts: 1 }, (_, { step }) => step.sleep("nap", Date.now())).enqueue();
  await assert.rejects(app.drain({ raiseErrors: true }), /looks like a timestamp/);
});

test("debounce delays each job", async () => {
  const { app, task } = release({ debounceMs: 3_600_000 });
  const jobs = [];
  for (const value of [0, 1, 2]) jobs.push(await task.enqueue(value, { uniqueKey: "k" }));
  assert((await jobs[2].status()).due_in_ms > 3_500_000);

  assert.deepEqual([await app.drain(), await app.drain({ skipDelays: true })], [0, 1]);
  assert.equal(await jobs[0].result(), 2);
});

test("a deleted topic keeps the latest again", async () => {
  const { app, name, task } = release({ unique: true });
  await task.enqueue();
  await client.deleteTopic(name);
  await task.enqueue();
  await task.enqueue();
  assert.equal(await app.drain(), 1);
});

test("the key is stable", async () => {
  const { task } = release({ unique: true }, "index");
  const text = '["index",{"value":{"a":[1.5e+0,1e+2,null],"b":"é"}}]';
  const job = await task.enqueue({ value: { b: "é", c: undefined, a: [1.5, 100, null] } });
  assert.equal(await keyOf(job), `sha256:${createHash("sha256").update(text).digest("hex")}`);
});

test("a schema's default loses no job when it changes, and may differ in each call", async () => {
  const name = newName();
  let calls = 0;
  const [old, next] = ["en", "de"].map((lang) => {
    const schema = z.object({ lang: z.string().default(lang), call: z.number().default(() => calls++) });
    const app = new App(client);
    return { app, task: app.task(name, { unique: true, schema }, (input) => input.lang) };
  });
  const jobs = [await old.task.enqueue({ lang: "en" }), await old.task.enqueue({})];
  jobs.push(await next.task.enqueue({ lang: "de" }), await next.task.enqueue({}));

  assert.equal(await next.app.drain(), 3);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), ["en", "de", "de", "de"]);
});

test("a schedule has a key only while unique", async (t) => {
  const { name, task } = release({ unique: true });
  async function scheduledKey(options) {
    await deploy(t, { cron: "@yearly", cronInput: 1, ...options }, name);
    return keyOf(await client.runSchedule(name, "task"));
  }

  assert(!(await scheduledKey()));
  assert.equal(await scheduledKey({ unique: true }), await keyOf(await task.enqueue(1)));
  assert(!(await scheduledKey()));
});

test("a schedule without the header becomes unique", async (t) => {
  const options = { unique: true, cron: "@yearly", cronInput: {} };
  const { app, name, task } = release(options);
  await client.setSchedule(name, "task", {}, { cron: "@yearly", key: await keyOf(await task.enqueue({})) });
  await client.pause(name);
  await deploy(t, options, name);

  await client.runSchedule(name, "task");
  await client.resume(name);
  assert.equal(await app.drain(), 1);
});

test("a removed option drops no job", async (t) => {
  for (const keep_latest of [false, true]) {
    const old = release({ unique: true });
    const jobs = [await old.task.enqueue(0, { uniqueKey: "tenant" })];
    const { app, name, task } = release({}, old.name);
    await client.updateGroup(name, "default", { keep_latest });
    for (const value of [1, 2]) jobs.push(await task.enqueue(value, { key: "tenant" }));

    const { log } = await work(t, app);
    assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), [0, 1, 2]);
    assert.equal((await client.getGroup(name)).settings.keep_latest, keep_latest);
    assert.equal(log.join().includes("keep_latest=false"), keep_latest);
  }
});

test("an added option spares earlier jobs", async (t) => {
  warnings(t);
  for (const fair of [true, false]) {
    const old = release({ fair });
    const { app, name, task } = release({ unique: true }, old.name);
    const jobs = [];
    for (let value = 0; value < 6; value++) {
      const [enqueuer, key] = value % 2 ? [task, { uniqueKey: "tenant" }] : [old.task, { key: "tenant" }];
      jobs.push(await enqueuer.enqueue(value, { ...key, delayMs: 3_600_000 }));
    }

    assert.equal(await app.drain({ skipDelays: true }), 4);
    assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), [0, 5, 2, 5, 4, 5]);
    assert.equal((await client.getGroup(name)).settings.keep_latest, false);
  }
});

test("result waits for successors within one timeout", async () => {
  const { task } = release({ debounceMs: 3_600_000 });
  const first = await task.enqueue();
  const last = sleep(1500).then(() => task.enqueue());

  const startedAt = performance.now();
  await assert.rejects(first.result({ timeoutMs: 2000 }), { name: "ResultTimeoutError", state: "scheduled" });
  const elapsedMs = performance.now() - startedAt;
  assert(elapsedMs >= 2000 && elapsedMs < 3400, `${elapsedMs} ms`);

  await (await last).cancel();
  await assert.rejects(first.result(), { name: "JobFailedError", state: "canceled" });
});

test("a long chain is read once", async (t) => {
  const { app, name } = release({ unique: true });
  await app.drain();
  const published = await client.publishBatch(
    name,
    batchOf(500, () => "k").map((message) => ({ ...message, headers: { "mortarmq-unique": name } })),
  );
  const jobs = published.map(({ id }) => app.job(id));
  await until(async () => (await client.getGroup(name)).depth === 1);
  await app.drain();

  const { mock } = t.mock.method(globalThis, "fetch", fetch);
  assert.equal(await jobs[0].result(), 499);
  assert(mock.callCount() < jobs.length / 10);

  mock.resetCalls();
  for (const job of jobs) assert.equal(await job.result(), 499);
  assert.equal(mock.callCount(), jobs.length);
});

test("conflicting options", async () => {
  for (const [options, text] of [
    [{ unique: "value" }, /true or false/],
    [{ ordered: true, maxPriority: 1 }, /ordered cannot be combined with maxPriority/],
    [{ maxLeasesPerKey: 1, maxPriority: 1 }, /maxLeasesPerKey cannot be combined with maxPriority/],
    [{ keyIntervalMs: 1, maxPriority: 1 }, /keyIntervalMs cannot be combined with maxPriority/],
    [{ debounceMs: 0 }, /at least 1/],
    [{ debounceMs: 1, unique: false }, /unique: false/],
    [{ debounceMs: 1, cron: "@daily" }, /cannot delay/],
    [{ unique: true, fair: false }, /fair: false/],
    [{ keyIntervalMs: 1, fair: false }, /fair: false/],
    [{ unique: true, maxLeasesPerKey: 2 }, /no effect/],
  ]) {
    assert.throws(() => release(options), text);
  }

  const { task } = release({ debounceMs: 1 });
  await assert.rejects(task.enqueue(1, { delayMs: 0 }), /omit delayMs/);
  await assert.rejects(task.enqueue(1, { uniqueKey: "" }), /empty key/);
  await assert.rejects(task.enqueue(1, { uniqueKey: 0 }), /uniqueKey must be a string/);
});

test("an ordered job needs a key", async () => {
  const { app, task } = release({ ordered: true });
  await app.task(newName(), () => task.followUp(1)).enqueue();
  for (const call of [
    () => task.enqueue(1),
    () => task.enqueue(1, { key: "" }),
    () => task.enqueueMany([1]),
    () => app.drain(),
  ]) {
    await assert.rejects(call, /needs a key/);
  }
  assert.deepEqual(await task.enqueued(), []);
});

test("the jobs of an ordered schedule share a key", async (t) => {
  const name = newName();
  await deploy(t, { ordered: true, cron: "@yearly" }, name);
  assert.equal(await keyOf(await client.runSchedule(name, "task")), "schedule");
});
