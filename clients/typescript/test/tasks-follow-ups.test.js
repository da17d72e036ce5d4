import assert from "node:assert/strict";
import { test } from "node:test";

import { Publish } from "mortarmq";
import { App } from "mortarmq/tasks";
import { Broker } from "mortarmq/testing";
import { z } from "zod";

import { fail, newApp, newName } from "./support-tasks.js";
import { client } from "./support.js";

/** An app whose task `mail` gets follow-ups. `run` runs one job with a function, and leaves the jobs of `mail`. */
function setUp(options) {
  const { app } = newApp();
  const mail = app.task(newName(), { schema: z.number(), ...options }, () => {});
  const other = app.task(newName(), () => {});

  async function run(handler) {
    const task = app.task(newName(), { maxAttempts: 2 }, handler);
    const job = await task.enqueue();
    await app.drain({ tasks: [task.name], skipDelays: true, raiseErrors: false });
    return job;
  }
  return { app, mail, other, run };
}

test("follow-ups commit with the ack and the result", async () => {
  const { mail, run } = setUp();
  const job = await run(async (_input, { attempt }) => {
    await mail.followUp(attempt);
    void mail.followUp(attempt * 10);
    assert.deepEqual(await mail.enqueued(), []);
    if (attempt === 1) fail();
    return "done";
  });

  assert.equal(await job.result(), "done");
  assert.deepEqual(await mail.enqueued(), [2, 20]);
});

test("a follow-up outlives a result that cannot be stored", async () => {
  const { mail, run } = setUp();
  const job = await run(() => mail.followUp(1).then(() => new Map()));
  await assert.rejects(job.result(), { name: "ResultUnavailableError", state: "acked" });
  assert.deepEqual(await mail.enqueued(), [1]);
});

test("a middleware that fails drops the follow-ups", async () => {
  const { app, mail, run } = setUp();
  app.use((_job, next) => next().then(fail));
  await assert.rejects((await run(() => mail.followUp(1))).result(), /boom/);
  assert.deepEqual(await mail.enqueued(), []);
});

test("a follow-up has the options of its task and its call", async () => {
  const { app, mail, run } = setUp({ unique: true });
  await run(async () => {
    for (const n of [1, 1]) await mail.followUp(n);
    await mail.followUp(2, { runAt: new Date(Date.now() + 3_600_000) });
  });

  assert.equal(await app.drain({ tasks: [mail.name] }), 1);
  assert.deepEqual(await mail.enqueued(), [2]);
});

test("a follow-up creates a deleted topic again", async () => {
  const { mail, run } = setUp();
  await mail.enqueue(1);
  await client.deleteTopic(mail.name);

  const job = await run(() => mail.followUp(2));
  assert.equal((await job.status()).attempts, 1);
  assert.deepEqual(await mail.enqueued(), [2]);
});

test("a wrong follow-up fails at its call", async () => {
  const { mail, other, run } = setUp();
  await assert.rejects(mail.followUp(1), /outside a job/);

  const job = await run(async () => {
    await assert.rejects(other.followUp(new Map()), { name: "TypeError" });
    await assert.rejects(mail.followUp("1"), { name: "InvalidInputError" });
    await assert.rejects(mail.followUp(1, { idempotencyKey: "k" }), /unknown name "idempotencyKey"/);
    await assert.rejects(mail.followUp(1, { connection: {} }), /unknown name "connection"/);
    for (let n = 0; n < 1000; n++) await mail.followUp(n);
    await assert.rejects(mail.followUp(1000), /up to 1000 follow-ups/);
    await assert.rejects(other.followUp(), /must be of one task/);
  });
  assert.equal(await job.result(), null);
  assert.equal((await mail.enqueued()).length, 1000);
});

test("a follow-up excludes Publish, and cannot come after its job", async () => {
  const { mail, run } = setUp();
  const both = await run(() => mail.followUp(1).then(() => new Publish(mail.name, [{ value: 2 }])));
  await assert.rejects(both.result(), /cannot also return Publish/);

  let late;
  await run(() => {
    const call = new Promise(setImmediate).then(() => mail.followUp(3));
    late = assert.rejects(call, /after its job has ended/);
  });
  await late;
  assert.deepEqual(await mail.enqueued(), []);
});

test("a follow-up of an app on another cluster is refused", async (t) => {
  const { mail, run } = setUp();
  const elsewhere = await Broker.start({ redirectApps: false });
  t.after(() => elsewhere.stop());
  await mail.enqueue(0, { delayMs: 3_600_000 });

  const remote = new App(elsewhere.client()).task(mail.name, fail);
  await assert.rejects((await run(() => remote.followUp(1))).result(), /has other nodes than this job's/);
  assert.deepEqual(await mail.enqueued(), [0]);
});
