import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Postpone, Reject } from "mortarmq/tasks";
import { z } from "zod";

import { fail, newApp, newName, warnings, work } from "./support-tasks.js";
import { client } from "./support.js";

/** Runs one job inside a middleware, and returns it. */
async function runInside(middleware, handler, options) {
  const { app } = newApp();
  const job = await app
    .use(middleware)
    .task(newName(), { maxAttempts: 1, ...options }, handler)
    .enqueue();
  await app.drain({ raiseErrors: false });
  return job;
}

test("middleware surrounds each attempt, the first outermost", async () => {
  const { app } = newApp();
  const events = [];
  for (const name of ["outer", "inner"]) {
    app.use(async (_job, next) => {
      events.push(name);
      await next().finally(() => events.push(`/${name}`));
    });
  }
  const task = app.task(newName(), (_input, { attempt }) => (events.push(attempt), attempt === 1 ? fail() : "done"));
  const job = await task.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  assert.equal(events.join(" "), "outer inner 1 /inner /outer outer inner 2 /inner /outer");
  assert.equal(await job.result(), "done");
});

test("middleware sees the job, also if its input is invalid", async () => {
  const { app } = newApp();
  const seen = [];
  app.use(({ task, id, attempt, isLastAttempt, input }, next) =>
    next().catch((error) => {
      seen.push([task, id, attempt, isLastAttempt, input, error.name]);
      throw error;
    }),
  );
  const { name } = app.task(newName(), { schema: z.number(), maxAttempts: 2 }, fail);
  await app.drain({ raiseErrors: false });

  for (const [value, error] of [
    [{ n: 1 }, "InvalidInputError"],
    ["no JSON", "SyntaxError"],
  ]) {
    const { id } = await client.publish(name, value);
    await app.drain({ skipDelays: true, raiseErrors: false });
    assert.deepEqual(seen.splice(0), [
      [name, id, 1, false, value, error],
      [name, id, 2, true, value, error],
    ]);
  }
});

test("middleware provides values and a context", async () => {
  const storage = new AsyncLocalStorage();
  const results = [];
  const { app } = newApp();
  const same = app
    .use((job, next) => storage.run(job.input, () => next({ db: `db${job.input}` })))
    .use(async ({ db }, next) => void results.push(await next({ user: `user of ${db}` })));
  assert.equal(same, app);
  const task = app.task(newName(), async (_input, { db, user }) => (await sleep(5), [db, user, storage.getStore()]));

  const jobs = [await task.enqueue(1), await task.enqueue(2)];
  await app.drain({ concurrency: 2 });
  const expected = [1, 2].map((n) => [`db${n}`, `user of db${n}`, n]);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), expected);
  assert.deepEqual(results.sort(), expected);

  assert.deepEqual(await task(3, { db: "own", user: "ada" }), ["own", "ada", undefined]);
  assert.equal(results.length, 2);
});

test("middleware decides whether the attempt fails", async () => {
  const failsAfter = async (_job, next) => (await next(), fail());
  await assert.rejects((await runInside(failsAfter, () => 1)).result(), /is dead.*boom/);

  const swallows = (_job, next) => next().catch(() => "ignored");
  assert.equal(await (await runInside(swallows, fail)).result(), null);

  const postpones = () => Promise.reject(new Postpone({ delayMs: 3_600_000 }));
  const { state, attempts } = await (await runInside(postpones, fail)).status();
  assert.deepEqual([state, attempts], ["scheduled", 0]);
});

test("a wrong use of next fails the attempt", async () => {
  for (const [middleware, message] of [
    [function skip() {}, /the middleware skip returned without calling next/],
    [(_job, next) => next().catch(next).catch(String), /called next\(\) twice/],
    [(_job, next) => void next(), /returned before next\(\) had ended/],
    [(_job, next) => next({ id: 1 }), /"id" cannot be provided/],
    [(_job, next) => next("db"), /must be an object such as/],
  ]) {
    await assert.rejects((await runInside(middleware, fail)).result(), message);
  }
  assert.throws(() => newApp().app.use({}), /use takes one function/);
});

test("a job keeps its lease until a function that nobody awaits has ended", async () => {
  let state;
  const abandons = (_job, next) => Promise.race([next(), sleep(10).then(fail)]);
  const job = await runInside(abandons, async (_input, { id }) => {
    await sleep(200);
    ({ state } = await client.job(id));
  });
  assert.equal(state, "leased");
  await assert.rejects(job.result(), /boom/);
});

test("the timeout covers middleware, which cannot swallow it", async () => {
  const untilAbort = (_input, { signal }) => once(signal, "abort");
  const errors = [];
  const swallows = (_job, next) => next().catch((error) => errors.push(error.name));
  await assert.rejects((await runInside(swallows, untilAbort, { timeoutMs: 20 })).result(), /HandlerTimeoutError/);
  assert.deepEqual(errors, ["HandlerTimeoutError"]);

  const lingers = async (job, next) => (await next(), untilAbort(null, job));
  await assert.rejects((await runInside(lingers, () => 1, { timeoutMs: 20 })).result(), /HandlerTimeoutError/);
});

test("hooks surround the jobs of a worker", async () => {
  const { app, records } = newApp();
  const events = [];
  for (const n of [1, 2]) {
    app.onStart(() => sleep(20).then(() => events.push(`start${n}`)));
    app.onStop(() => sleep(20).then(() => events.push(`stop${n}`)));
  }
  app.onStop(fail);
  await app.task(newName(), () => void events.push("job")).enqueue();

  await app.drain();
  assert.deepEqual(events, ["start1", "start2", "job", "stop2", "stop1"]);
  assert.deepEqual(
    records.map(({ level, message }) => [level, message]),
    [["error", "mortarmq: an onStop hook failed: Error: boom"]],
  );
});

test("a start hook that fails takes no job", async () => {
  const { app } = newApp();
  app.onStart(fail);
  const job = await app.task(newName(), () => {}).enqueue();

  await assert.rejects(app.run(), /boom/);
  assert.equal((await job.status()).attempts, 0);
});

test("a start hook that comes too late warns, and a handler of deaths is refused", async (t) => {
  const { app } = newApp();
  const task = app.task(newName(), () => {});
  await work(t, app);

  const texts = warnings(t);
  app.onStart(fail);
  assert.match(texts.join(), /onStart .* already started/);
  assert.throws(() => task.onDead(fail), /would have no effect on the running worker/);
  assert.throws(() => app.onDead(fail), /would have no effect on the running worker/);
  // A job may import a module only to enqueue its task.
  app.task(newName(), () => {}).onDead(fail);
});

test("a function does not start if its job was told to stop while middleware waited", async () => {
  let calls = 0;
  const waits = ({ signal }, next) => once(signal, "abort").then(() => next());
  await assert.rejects((await runInside(waits, () => ++calls, { timeoutMs: 20 })).result(), /HandlerTimeoutError/);
  assert.equal(calls, 0);
});

test("middleware that returns Reject in place of an error does not ack the job", async () => {
  const converts = (_job, next) => next().catch(() => new Reject("no"));
  await assert.rejects((await runInside(converts, fail)).result(), /converts returned Reject instead of throwing it/);
});

test("a hook that hangs does not keep a worker from stopping", { timeout: 30_000 }, async () => {
  const stops = ["onStart", "onStop"].map(async (method) => {
    const { app, records } = newApp();
    const controller = new AbortController();
    const events = [];
    app.task(newName(), () => {});
    app.onStart(() => controller.abort());
    app[method](() => (events.push(method), new Promise(() => {})));

    await app.run({ signal: controller.signal, graceMs: 0 });
    assert.deepEqual(events, [method]);
    const errors = records.filter(({ level }) => level === "error").map(({ message }) => message);
    assert.deepEqual(errors, [`mortarmq: an ${method} hook has not ended after 5 s, so the worker stops without it`]);
  });
  await Promise.all(stops);
});

test("a direct call names the provided value that it lacks", async () => {
  const app = newApp().app.use((_job, next) => next({ db: 1 }));
  await assert.rejects(app.task(newName(), (_input, { db }) => db)(), /reads "db".*as in `task\(input, \{ db \}\)`/);

  const plain = app.task(newName(), async (_input, job) => JSON.parse(JSON.stringify(await job)).attempt);
  assert.equal(await plain(), 1);
});

test("an enqueue in a provided transaction is refused, unless it is immediate", async () => {
  const mail = newApp().app.task(newName(), () => {});
  const transaction = (_job, next) => next({ db: { isTransaction: true } });
  async function enqueue() {
    for (const call of [() => mail.enqueue(0), () => mail.enqueueMany([0])]) {
      await assert.rejects(call, /followUp.*connection.*immediate: true/);
    }
    await assert.rejects(mail.followUp(0, { immediate: true }), /unknown name "immediate"/);
    await mail.enqueue(1, { immediate: true });
    await mail.enqueueMany([2], { immediate: true });
  }

  const ofJob = await runInside((job, next) => transaction(job, next).then(() => mail.enqueue(3)), enqueue);
  const ofStep = await runInside(
    (_job, next) => next(),
    (_input, { step }) => step.run("book", { use: transaction }, enqueue),
  );
  for (const job of [ofJob, ofStep]) await job.result();
  assert.deepEqual(await mail.enqueued(), [1, 2, 3, 1, 2]);
});
