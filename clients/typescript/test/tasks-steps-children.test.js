// The requests of `start` and `wait`, and the attempts of a job that advances. tests/clients/workers has the shared cases.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";

import { fail, newApp, newLogger, newName, proxied } from "./support-tasks.js";
import { failure } from "./support.js";

const HOUR_MS = 3_600_000;
const STRICT = { raiseErrors: true };

function reply(response, [status, body]) {
  return response.writeHead(status).end(body);
}

test("concurrent starts keep their own children, also if responses are lost", async (t) => {
  let count = 0;
  const own = await proxied(
    t,
    (url, _text, response) => url.includes("/start?") && count++ % 2 === 0 && response.destroy(),
  );
  const app = new App(own, { logger: newLogger() });
  const runs = [];
  const child = app.task(newName(), (n) => (runs.push(n), n));
  const parent = app.task(newName(), async (_input, { step }) =>
    step.wait("all", await Promise.all([0, 1, 2].map((n) => step.start(`child ${n}`, child, n)))),
  );
  const job = await parent.enqueue();

  await app.drain(STRICT);
  assert.deepEqual([await job.result(), runs.sort(), count], [[0, 1, 2], [0, 1, 2], 6]);
});

test("a start suspends its job while the topics move, which costs no attempt", async (t) => {
  let isMoving = true;
  const moving = failure(429, "BACKPRESSURE", "refused", { subcode: "TOPICS_MOVING" });
  const refuse = (response) => isMoving && response.req.url.includes("/start?") && reply(response, moving);
  const app = new App(await proxied(t, () => {}, { refuse }), { logger: newLogger() });
  const child = app.task(newName(), () => "child");
  const parent = app.task(newName(), { maxAttempts: 1 }, async (_input, { step }) =>
    step.wait("wait", await step.start("start", child).catch(fail)),
  );
  const job = await parent.enqueue();

  await app.drain(STRICT);
  assert.deepEqual([(await job.status()).attempts, await child.enqueued()], [0, []]);
  isMoving = false;
  await app.drain({ ...STRICT, skipDelays: true });
  assert.equal(await job.result(), "child");
});

test("a start that has lost a race loses again if its order was not saved", async (t) => {
  const winners = [];
  let isRefusing = false;
  const refuse = (response) =>
    isRefusing && response.req.url.includes("settle=save") && reply(response, failure(400, "INVALID", "refused"));
  const delay = (url) => url.includes("/start?") && sleep(300).then(() => (isRefusing = true));
  const app = new App(await proxied(t, delay, { refuse }), { logger: newLogger() });
  const child = app.task(newName(), () => {});
  const parent = app.task(newName(), async (_input, { step }) => {
    isRefusing = false;
    const started = step.start("start", child);
    winners.push(await Promise.race([started, step.run("fast", () => "fast")]));
    await started;
  });
  const job = await parent.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  assert.deepEqual([winners, (await job.status()).state_name], [["fast", "fast"], "done"]);
});

test("a start that has lost to a timer loses again if its response never came", async (t) => {
  const winners = [];
  const garble = (url, _text, response) =>
    url.includes("/start?") && sleep(600).then(() => reply(response, failure(410, "STALE_OWNER", "refused")));
  const app = new App(await proxied(t, garble), { logger: newLogger() });
  const child = app.task(newName(), () => {});
  const parent = app.task(newName(), async (_input, { step }) => {
    const started = step.start("start", child);
    winners.push(await Promise.race([started, sleep(300, "timer")]));
    await step.run("next", () => {});
    await started;
  });
  await parent.enqueue();

  await app.drain();
  assert.deepEqual(winners, ["timer", "timer"]);
});

test("a round waits for the child of a start that has lost a race", async (t) => {
  const own = await proxied(t, (url) => url.includes("/start?") && sleep(200));
  const app = new App(own, { logger: newLogger() });
  const child = app.task(newName(), () => {});
  const parent = app.task(newName(), (_input, { step }) =>
    step.loop("loop", 0, async () => {
      await Promise.race([step.start("start", child, {}, { delayMs: HOUR_MS }), step.run("fast", () => {})]);
      return step.done();
    }),
  );
  const job = await parent.enqueue();

  await app.drain(STRICT);
  assert.deepEqual((await job.cancel()).children, { canceled: 1, left: 0 });
});

test("a cancel finds the children of concurrent starts, unless it is told to leave them", async () => {
  const { app } = newApp();
  const child = app.task(newName(), () => {});
  const parent = app.task(newName(), async (_input, { step }) => {
    const jobs = await Promise.all(["a", "b"].map((name) => step.start(name, child, {}, { delayMs: HOUR_MS })));
    await step.wait("all", jobs);
  });
  const [first, second] = await parent.enqueueMany([1, 2]);
  await app.drain(STRICT);

  assert.deepEqual((await first.cancel()).children, { canceled: 2, left: 0 });
  await second.cancel({ children: false });
  const delayed = [];
  for await (const job of child.listJobs("delayed")) delayed.push(job);
  assert.equal(delayed.length, 2);
});

test("neither a wait nor its progress reads a result before all jobs have ended", async (t) => {
  const responses = [];
  const own = await proxied(t, (_url, text) => responses.push(text));
  const app = new App(own, { logger: newLogger() });
  const early = await newApp()
    .app.task(newName(), () => {})
    .enqueue(1, { delayMs: HOUR_MS });
  const child = app.task(newName(), () => "x".repeat(60_000));
  const parent = app.task(newName(), async (_input, { step }) => {
    const jobs = await step.map("map", child, [1, 2]);
    await step.sleep("nap", HOUR_MS);
    await step.wait("all", [...jobs, early]);
  });
  const job = await parent.enqueue();
  await app.drain(STRICT);
  await app.drain({ ...STRICT, skipDelays: true });

  assert.deepEqual(await job.progress(), { value: undefined, ended: 2, total: 3 });
  assert((await job.status()).due_in_ms > 365 * 24 * HOUR_MS);
  assert.deepEqual(responses.filter((text) => text.length > 10_000).length, 0);
});

test("a new step gives a job its attempts again, and the worker counts as the broker does", async () => {
  const { app, records } = newApp();
  const [failed, seen] = [new Set(), []];
  const task = app.task(newName(), { maxAttempts: 2 }, async (_input, job) => {
    for (const name of ["a", "b", "c"]) {
      await job.step.run(name, () => {
        seen.push(`${name} ${job.attempt} ${job.isLastAttempt}`);
        if (!failed.has(name)) fail(failed.add(name));
      });
    }
  });
  const job = await task.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  assert.equal((await job.status()).state_name, "done");
  assert.deepEqual(seen, ["a 1 false", "a 2 true", "b 1 false", "b 2 true", "c 1 false", "c 2 true"]);
  assert.deepEqual(
    records.map(({ message }) => /failed in attempt 1, and is retried/.test(message)),
    [true, true, true],
  );
});
