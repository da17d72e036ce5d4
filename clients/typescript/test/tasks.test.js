import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Publish } from "mortarmq";
import { App, Postpone, Reject, Retry } from "mortarmq/tasks";
import { z } from "zod";

import { fail, NEEDS_TEMPORAL, newLogger, newName, work } from "./support-tasks.js";
import { client } from "./support.js";

/** An app with one task, and a quiet `drain`. */
function define(options, handler) {
  const app = new App(client);
  const logger = newLogger();
  const task = app.task(newName(), options, handler);
  return { app, task, log: logger.lines, drain: (options) => app.drain({ logger, ...options, raiseErrors: false }) };
}

test("any JSON is an input and a result", async () => {
  const { task, drain } = define({}, (input) => input);
  const values = [{ a: [1, { b: null }] }, JSON.parse('{"__proto__":1}'), "text", "", "é😀", 0, false, null, []];
  const jobs = await Promise.all(values.map((value) => task.enqueue(value)));

  await drain({ concurrency: 4 });
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), values);
});

test("a task lists jobs with their input", async () => {
  const { task } = define({ schema: z.object({ at: z.coerce.date() }) }, fail);
  async function list(state) {
    const jobs = new Map();
    for await (const job of task.listJobs(state)) jobs.set(job.id, job);
    return jobs;
  }

  assert.equal((await list()).size, 0);
  const input = { at: new Date() };
  const valid = await task.enqueue(input);
  const outdated = await client.publish(task.name, { when: 1 });
  const delayed = await task.enqueue(input, { delayMs: 3_600_000 });

  const jobs = await list();
  assert.deepEqual(jobs.get(valid.id).input, input);
  assert.match(jobs.get(outdated.id).inputError, /invalid input/);
  assert.deepEqual(jobs.get(outdated.id).view.message.payload, { when: 1 });
  assert.deepEqual((await list("delayed")).get(delayed.id).input, input);

  await jobs.get(outdated.id).cancel();
  assert.deepEqual([...(await list()).keys()], [valid.id]);
});

test("another app rebuilds a job", async (t) => {
  const { app, task } = define({}, (_input, { id, attempt }) => ({ id, attempt }));
  const job = await task.enqueue();
  assert.equal(JSON.stringify(job), `{"id":"${job.id}"}`);
  await assert.rejects(job.result({ timeoutMs: 10 }), { name: "ResultTimeoutError", message: /still pending/ });

  const result = new App(client).job(job.id).result();
  await work(t, app);
  assert.deepEqual(await result, { id: job.id, attempt: 1 });
});

test("a schema transforms once", async () => {
  const schema = z.object({ tags: z.string().transform(async (text) => text.split(",")), at: z.coerce.date() });
  const { task, drain } = define({ schema }, ({ tags, at }) => [tags, at.getTime()]);
  const input = { tags: "a,b", at: new Date(7) };
  const job = await task.enqueue(input);

  await drain();
  assert.deepEqual(await job.result(), [["a", "b"], 7]);
  assert.deepEqual(await task(input), [["a", "b"], 7]);
  assert.deepEqual((await client.peek(task.name))[0].json(), { tags: "a,b", at: "1970-01-01T00:00:00.007Z" });
});

test("a bad input fails in enqueue", async () => {
  const { task } = define({ schema: z.object({ n: z.number(), at: z.date().optional(), any: z.any() }) }, fail);
  await assert.rejects(task.enqueue({ n: "1", any: 1 }), { name: "InvalidInputError", message: /input\.n: / });
  await assert.rejects(task({ n: "1", any: 1 }), { name: "InvalidInputError" });
  await assert.rejects(task.enqueue({ n: 1, any: 1, at: new Date() }), /input\.at: it travels as JSON/);
  await assert.rejects(task.enqueue({ n: 1, any: [new Date()] }), /input\.any\.0: it travels as JSON/);
  await assert.rejects(task.enqueue({ n: 1, any: Buffer.from("a") }), /input\.any: it travels as JSON/);
  await assert.rejects(client.getTopic(task.name), { code: "UNKNOWN_TOPIC" });
});

test("JSON changes no input", async () => {
  const { task } = define({}, fail);
  const circular = {};
  circular.self = circular;

  for (const value of [new Date(), new Map(), new (class Point {})(), NaN, 1n, fail, [undefined], "\ud800", circular]) {
    await assert.rejects(task.enqueue({ value }), { name: "TypeError", message: /input\.value|circular/ });
  }
  for (const value of [["a", "\ud800"], { "\ud800": 1 }]) {
    await assert.rejects(task.enqueue({ value }), /input\.value(\.1)? has half of a surrogate pair/);
  }
  await assert.rejects(task.enqueue({ id: JSON.rawJSON("1") }), /the result of JSON\.rawJSON in input\.id/);
});

test("a Temporal value is refused, unless a schema restores it", NEEDS_TEMPORAL, async () => {
  const at = Temporal.Instant.from("2030-01-02T03:04:05.000000006Z");
  const { task } = define({}, fail);
  await assert.rejects(task.enqueue({ at }), /JSON cannot represent the Instant in input\.at/);
  await assert.rejects(task.enqueue(1, { runAt: at }), /runAt must be a valid Date/);
  await assert.rejects(task.enqueue(1, { delayMs: Temporal.Duration.from("PT1H") }), /Duration/);

  const schema = z.string().transform((text) => Temporal.Instant.from(text));
  const restoring = define({ schema }, (input) => input.equals(at));
  const job = await restoring.task.enqueue(at);
  await restoring.drain();
  assert.equal(await job.result(), true);
});

test("a job whose block and disposal both fail records both errors", async () => {
  const { task, drain } = define({ maxAttempts: 1 }, () => {
    using stack = new DisposableStack();
    stack.defer(fail);
    throw new RangeError("declined");
  });
  const job = await task.enqueue();
  await drain();
  assert.match((await job.status()).last_error, /^SuppressedError.*Caused by: Error: boom.*RangeError: declined/s);
});

test("a returned error fails the attempt", async () => {
  const { task, drain } = define({ maxAttempts: 1 }, () => new RangeError("declined"));
  const job = await task.enqueue();
  await drain();
  await assert.rejects(job.result(), { name: "JobFailedError", message: /returned RangeError instead of throwing/ });
});

test("an integer that JavaScript cannot hold fails the attempt", async () => {
  const { app, task, drain } = define({ maxAttempts: 1 }, (input) => input);
  const exact = [2 ** 53, 2 ** 60, -1e300, 0.1234567890123456, 'a "1234567890123456789"'];
  const job = await task.enqueue(exact);
  const foreign = await client.publish(task.name, '{"ids": ["\\\\", 1234567890123456789]}');
  await assert.rejects(task.enqueued(), /cannot hold the integer/);

  await drain();
  assert.deepEqual(await job.result(), exact);
  await assert.rejects(
    app.job(foreign.id).result(),
    /cannot hold the integer 1234567890123456789; send it as a string/,
  );
});

test("a bad input at the worker is a failed attempt", async () => {
  const { task, drain } = define({ schema: z.object({ n: z.number() }) }, fail);
  await drain();
  const { id } = await client.publish(task.name, { n: "old" });

  await drain();
  const { state, attempts, last_error } = await client.job(id);
  assert.deepEqual([state, attempts], ["scheduled", 1]);
  assert.match(last_error, /^InvalidInputError: .*input\.n/);
});

test("options of enqueue", async () => {
  const seen = [];
  const { task, drain } = define({ maxPriority: 2 }, (name) => void seen.push(name));
  const later = await task.enqueue("later", { runAt: new Date(Date.now() + 3_600_000) });
  const delayed = await task.enqueue("delayed", { delayMs: 3_600_000 });
  const past = await task.enqueue("past", { runAt: new Date(0), idempotencyKey: "k", key: "customer" });
  await task.enqueue("urgent", { priority: 2 });
  assert.equal((await task.enqueue("past", { idempotencyKey: "k", key: "customer" })).id, past.id);

  await drain();
  assert.deepEqual(seen, ["urgent", "past"]);
  assert.equal(await past.result(), null);
  assert.equal((await client.peek(task.name)).find(({ id }) => id === past.id).key, "customer");

  await later.runNow();
  await delayed.cancel();
  await drain();
  assert.deepEqual(seen.slice(2), ["later"]);
  await assert.rejects(delayed.result(), { name: "JobFailedError", state: "canceled" });
});

test("an expired job has no result", async (t) => {
  const { app, task } = define({}, fail);
  const job = await task.enqueue({}, { ttlMs: 1 });

  await work(t, app);
  await assert.rejects(job.result(), { state: "dropped", message: /ttl/ });
});

test("no option is ignored", async () => {
  const { app, task } = define({}, fail);
  for (const [options, message] of [
    [{ priority: 1 }, /maxPriority/],
    [{ delay: 1 }, /unknown name "delay"/],
    [{ runAt: Date.now() }, /valid Date/],
    [{ runAt: new Date(), delayMs: 1 }, /not both/],
  ]) {
    await assert.rejects(task.enqueue({}, options), message);
  }
  await assert.rejects(task({}, { delayMs: 1 }), /does not take/);

  for (const [options, message] of [
    [{ rate_limit: 1 }, /unknown name "rate_limit"/],
    [{ timeoutMs: 0 }, /timeoutMs/],
    [{ maxAttempts: "3" }, /maxAttempts/],
    [{ timeZone: "UTC" }, /needs cron/],
    [{ rateIntervalMs: 1 }, /needs rateLimit/],
    [{ schema: {} }, /Standard Schema/],
  ]) {
    assert.throws(() => app.task("other", options, fail), message);
  }
  assert.throws(() => app.task("other", fail, { timeoutMs: 1 }), /then its function/);
  assert.throws(() => app.task("other", (_input, _job, done) => done()), /no callback/);
  assert.throws(() => app.task(task.name, fail), /already has/);
  await assert.rejects(app.run({ tasks: ["typo"] }), /unknown task "typo"/);
  await assert.rejects(app.run({ prefetch: 1 }), /unknown name "prefetch"/);
});

test("a failure keeps its stack and causes", async () => {
  const { task, drain, log } = define({ maxAttempts: 2 }, function outer(padding) {
    const cause = (function inner() {
      return Object.assign(new RangeError(`root${"é".repeat(padding)}`), { password: "secret" });
    })();
    throw new TypeError(`fetch failed${"😀".repeat(padding)}`, { cause });
  });
  const jobs = [await task.enqueue(0), await task.enqueue(5000)];
  await drain({ skipDelays: true });

  for (const job of jobs) {
    const { last_error } = await job.status();
    assert.match(last_error, /^TypeError: fetch failed.*\n +at .*outer[^]*\nCaused by: RangeError: root.*\n +at inner/);
    assert.doesNotMatch(last_error, /secret/);
    await assert.rejects(job.result(), { state: "dead", message: /TypeError: fetch failed/ });
    assert(
      log.some((line) =>
        line.startsWith(`mortarmq ${task.name}: the job ${job.id} is dead after 2 attempts: TypeError: fetch failed`),
      ),
      log,
    );
  }
});

test("a dead job can be retried", async () => {
  let isFixed = false;
  const { task, drain } = define({}, () => {
    if (isFixed) return "done";
    throw new Reject("not yet");
  });
  const job = await task.enqueue();
  await drain();
  await assert.rejects(job.result(), { state: "dead", message: /not yet/ });

  isFixed = true;
  await job.retry();
  await drain();
  assert.equal(await job.result(), "done");
});

test("Retry counts an attempt, and Postpone does not", async () => {
  const verdicts = [new Postpone({ delayMs: 3_600_000 }), new Retry("busy", { delayMs: 3_600_000 })];
  const attempts = [];
  const { task, drain } = define({}, (_input, { attempt }) => {
    attempts.push(attempt);
    if (verdicts.length > 0) throw verdicts.shift();
  });
  await task.enqueue();

  await drain();
  assert.deepEqual(attempts, [1]);
  await drain({ skipDelays: true });
  assert.deepEqual(attempts, [1, 1, 2]);
});

test("a timeout aborts the signal", async () => {
  const { task, drain } = define({ timeoutMs: 20, maxAttempts: 1 }, (_input, { signal }) => once(signal, "abort"));
  const job = await task.enqueue();
  await drain();
  await assert.rejects(job.result(), /HandlerTimeoutError/);
});

test("an unstorable result does not repeat its job", async () => {
  const results = ["é".repeat(524_287), "é".repeat(524_287) + "x", new Date(), new Map(), 1n, "\ud800"];
  const runs = [];
  const { task, drain, log } = define({}, (index) => results[(runs.push(index), index)]);
  const [fitting, ...others] = await Promise.all(results.map((_, index) => task.enqueue(index)));

  await drain({ concurrency: 10, skipDelays: true });
  assert.deepEqual([runs.length, log.length], [results.length, others.length]);
  assert.equal(await fitting.result(), results[0]);
  await assert.rejects(others[0].result(), /1048577 bytes/);
  for (const job of others) await assert.rejects(job.result(), { name: "ResultUnavailableError", state: "acked" });
});

test("a drain follows jobs into other tasks", async () => {
  const app = new App(client);
  const seen = [];
  const last = app.task(newName(), ({ n }) => void seen.push(n));
  const middle = app.task(newName(), (input) => new Publish(last.name, [{ value: input }]));
  const first = app.task(newName(), async (n) => void (await middle.enqueue({ n })));

  await Promise.all([1, 2, 3].map((n) => first.enqueue(n)));
  assert.equal(await app.drain(), 9);
  assert.deepEqual(seen.sort(), [1, 2, 3]);
});

test("a drain leaves jobs that cannot run", async () => {
  const { task, drain } = define({ ordered: true, backoffMs: 3_600_000 }, fail);
  await task.enqueue(1, { key: "k" });
  const blocked = await task.enqueue(2, { key: "k" });
  await drain();
  assert.equal((await blocked.status()).attempts, 0);

  await client.pause(task.name);
  const paused = await task.enqueue(3, { key: "other" });
  await drain({ skipDelays: true });
  assert.equal((await paused.status()).attempts, 0);
});

test("a timeout without a worker says to start one", async () => {
  const job = await new App(client).task(newName(), () => {}).enqueue();
  await assert.rejects(job.result({ timeoutMs: 0 }), /no worker runs this task, so start one/);
});

test("a negative duration names its option", async () => {
  const task = new App(client).task(newName(), () => {});
  for (const name of ["delayMs", "ttlMs"]) {
    await assert.rejects(task.enqueue({}, { [name]: -1 }), { message: `${name} must be at least 0, not -1` });
  }
});
