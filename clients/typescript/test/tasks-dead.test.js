import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Worker } from "mortarmq";
import { Postpone, Reject, Retry } from "mortarmq/tasks";
import { z } from "zod";

import { fail, newApp, newName, work } from "./support-tasks.js";
import { broker, client, until } from "./support.js";

test("onDead gets the job, which stays dead and can be retried", async () => {
  const { app } = newApp();
  let isFixed = false;
  const task = app.task(newName(), { maxAttempts: 2, schema: z.coerce.date() }, () => isFixed || fail());
  const deaths = [];
  app.onDead((job) => deaths.push(["app", job]));
  task.onDead((job) => deaths.push(["task", job]));
  const { id } = await task.enqueue(new Date(7));

  assert.equal(await app.drain({ skipDelays: true, raiseErrors: false }), 2);
  assert.deepEqual(
    deaths.map(([owner]) => owner),
    ["task", "app"],
  );
  const [[, dead]] = deaths;
  const { error, ...details } = dead;
  assert.deepEqual(details, { id, task: task.name, tags: [], input: new Date(7), attempts: 2, reason: "nacked" });
  assert.match(error, /^Error: boom/);
  assert.equal((await dead.status()).state_name, "dead");

  isFixed = true;
  await dead.retry();
  await app.drain({ raiseErrors: false });
  assert.equal(await dead.result(), true);
  assert.equal(deaths.length, 2);
});

test("onDead runs after a timeout, a Reject and an invalid input, without middleware", async () => {
  const { app } = newApp();
  const surrounded = [];
  app.use((job, next) => (surrounded.push(job.id), next()));
  const task = app.task(newName(), { maxAttempts: 1, timeoutMs: 200, schema: z.string() }, (kind, { signal }) =>
    kind === "hang" ? once(signal, "abort") : Promise.reject(new Reject("no")),
  );
  const deaths = new Map();
  task.onDead((job) => deaths.set(job.id, job));
  const jobs = [await task.enqueue("hang"), await task.enqueue("reject"), await client.publish(task.name, {})];

  await app.drain({ raiseErrors: false });
  const [hung, rejected, invalid] = jobs.map(({ id }) => deaths.get(id));
  assert.match(hung.error, /^HandlerTimeoutError/);
  assert.equal(rejected.reason, "rejected");
  assert.match(invalid.inputError, /invalid input/);
  assert.equal(surrounded.length, 3);
});

test("a failure retries every handler, and a drain still ends", async (t) => {
  const { app, records } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, fail);
  const calls = [];
  let isFixed = false;
  task.onDead(() => (calls.push("first"), isFixed || fail()));
  task.onDead(() => calls.push("second"));
  const { id } = await task.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  assert.deepEqual(calls, ["first", "second"]);
  const { level, message, job } = records.at(-1);
  assert.deepEqual([level, job], ["warn", { task: task.name, jobId: id, attempt: 1 }]);
  assert(message.startsWith(`mortarmq ${task.name}: onDead for the job ${id} failed in attempt 1, and is`), message);

  isFixed = true;
  const { log } = await work(t, app);
  await until(() => calls.length === 4);
  assert(log.some((line) => line.endsWith(` serves ${task.name} with concurrency 1`)));
});

test("Reject in onDead gives up", async () => {
  const { app, records } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, fail);
  task.onDead(() => Promise.reject(new Reject("no address")));
  const job = await task.enqueue();

  await app.drain({ raiseErrors: false });
  assert.equal(records.at(-1).level, "error");
  assert.match(records.at(-1).message, /onDead for the job \S+ gives up after 1 attempt: Reject: no address/);
  assert.equal((await client.getGroup(`$dlq.${task.name}`, "on_dead")).depth, 0);
  assert.equal((await job.status()).state_name, "dead");
});

test("onDead ignores the failures of another group", async () => {
  const { app } = newApp();
  const task = app.task(newName(), () => {});
  const deaths = [];
  task.onDead((job) => deaths.push(job));
  await task.enqueue();
  await app.drain();

  const reject = () => Promise.reject(new Reject("no"));
  await new Worker(client, task.name, reject, { group: "audit" }).run({ untilEmpty: true });
  await app.drain();
  assert.deepEqual(deaths, []);
  assert.equal((await client.getGroup(`$dlq.${task.name}`, "on_dead")).delivered, 1);
});

test("onDead can have a follow-up", async () => {
  const { app } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, fail);
  const alert = app.task(newName(), () => {});
  task.onDead(({ id }) => alert.followUp(id, { delayMs: 3_600_000 }));
  const { id } = await task.enqueue();

  await app.drain({ raiseErrors: false });
  assert.deepEqual(await alert.enqueued(), [id]);
});

test("Reject in one handler keeps the follow-ups of the others", async () => {
  const { app, records } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, fail);
  const alert = app.task(newName(), () => {});
  const follow = (input) => alert.followUp(input, { delayMs: 3_600_000 });
  task.onDead(() => follow("before"));
  task.onDead(() => follow("rejected").then(() => Promise.reject(new Reject("no address"))));
  app.onDead(() => follow("later"));
  await task.enqueue();

  await app.drain({ raiseErrors: false });
  assert.deepEqual(await alert.enqueued(), ["before", "later"]);
  assert.match(records.at(-1).message, /gives up after 1 attempt: Reject: no address/);
  assert.equal((await client.getGroup(`$dlq.${task.name}`, "on_dead")).depth, 0);
});

test("a death that only the broker has seen is one error", async (t) => {
  const { app, records } = newApp();
  const task = app.task(newName(), { maxAttempts: 1 }, () => {});
  const verdicts = [new Postpone({ delayMs: 1 }), new Retry("later", { delayMs: 1 })];
  task.onDead(() => verdicts.length === 0 || Promise.reject(verdicts.shift()));
  await app.drain();
  const job = await task.enqueue();

  // This consumer stands for a worker whose machine is lost.
  const response = await fetch(`${broker.url}/v1/topics/${task.name}/consume?lease_ms=1000`, {
    headers: { "x-narad-client": "test" },
  });
  assert.equal(response.status, 200, await response.text());
  await assert.rejects(job.result(), /is dead/);
  const worker = await work(t, app);
  await until(async () => (await client.getGroup(`$dlq.${task.name}`, "on_dead")).delivered === 1);

  const errors = [...records, ...worker.records].filter(({ level }) => level === "error");
  assert.deepEqual(
    errors.map(({ message, job }) => [message, job]),
    [
      [
        `mortarmq ${task.name}: the job ${job.id} is dead after 1 attempt: its lease expired, as when its worker is killed`,
        { task: task.name, jobId: job.id, attempt: 1 },
      ],
    ],
  );
});
