import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Reject } from "mortarmq";
import { App } from "mortarmq/tasks";
import { Broker } from "mortarmq/testing";

import { gate, newLogger, newName, polls, proxied, warnings, work } from "./support-tasks.js";
import { client, failure, serve, stub, until } from "./support.js";

test("a stopping worker releases a job that is on its way", async (t) => {
  const [polled, leased] = [gate(), gate()];
  const own = await proxied(t, async (url, text) => {
    if (url !== "/v1/work") return;
    polled.open();
    if (!text.includes("receipt_handle")) return;
    leased.open();
    await sleep(1300);
  });
  const app = new App(own);
  const task = app.task(newName(), { maxAttempts: 1 }, () => {});
  const { stop } = await work(t, app);
  await polled;

  const job = await task.enqueue();
  await leased;
  await stop();
  await until(async () => (await job.status()).state_name === "pending", 4000);
  assert.equal((await job.status()).attempts, 0);
});

test("a worker with many tasks waits for its longer polls", async (t) => {
  const waits = new Set();
  const [leased, polled] = [gate(), gate()];
  const own = await proxied(t, async (url, text, _response, body) => {
    if (url !== "/v1/work" || !body.includes("wait_ms")) return;
    waits.add(JSON.parse(body).receive.wait_ms);
    polled.open();
    if (!text.includes("receipt_handle")) return;
    leased.open();
    await sleep(2300);
  });
  const app = new App(own);
  const tasks = Array.from({ length: 250 }, () => app.task(newName(), () => {}));
  const { stop } = await work(t, app, { concurrency: 50 });
  await polled;
  await until(() => polls(tasks[0].name));

  const job = await tasks[0].enqueue();
  await leased;
  await stop();
  assert.deepEqual([...waits].sort(), [0, 2500]);
  assert.equal((await job.status()).state_name, "pending");
});

const DONE = { state_name: "done", result: "done" };
const STALE = {
  404: failure(404, "UNKNOWN_JOB", "refused", { stale: true }),
  200: [200, JSON.stringify({ state_name: "pending", stale: true })],
};

function statuses(result) {
  return [200, JSON.stringify({ results: [{ id: "id", ...result }] })];
}

const NO_LEADER = statuses({ status: 503, error: "no leader", code: "UNAVAILABLE" });

for (const [status, stale] of Object.entries(STALE)) {
  test(`a wait leaves a node after a stale ${status}`, async (t) => {
    const urls = [(await stub(t, stale)).url, (await stub(t, [200, JSON.stringify(DONE)])).url];
    assert.deepEqual(await new App({ urls, token: "" }).client.job("id", { waitMs: 1000 }), DONE);
  });
}

test("a result leaves a node without a leader", async (t) => {
  const urls = [(await stub(t, NO_LEADER)).url, (await stub(t, statuses({ status: 200, job: DONE }))).url];
  assert.equal(await new App({ urls, token: "" }).job("id").result({ timeoutMs: 1000 }), "done");
});

test("a node without a leader never means that a job is missing", async (t) => {
  let reply = NO_LEADER;
  const { url } = await serve(t, (_request, _body, response) => response.writeHead(reply[0]).end(reply[1]));
  const job = new App({ urls: url, token: "", timeoutMs: 300 }).job("id");
  await assert.rejects(job.result({ timeoutMs: 50 }), (error) => {
    assert.deepEqual([error.name, error.cause.name], ["ResultTimeoutError", "UnavailableError"]);
    return true;
  });

  setTimeout(() => (reply = statuses({ status: 200, job: DONE })), 600);
  assert.equal(await job.result(), "done");
  reply = statuses({ status: 404, error: "no such job", code: "UNKNOWN_JOB" });
  await assert.rejects(job.result(), { name: "NotFoundError" });
});

test("a mistaken result fails only its attempt", async (t) => {
  const app = new App(client);
  const results = [new Reject("x"), Reject, (function* () {})(), "fine"];
  const task = app.task(newName(), { maxAttempts: 1 }, (index) => results[index]);
  const { done } = await work(t, app);
  const run = async (index) => Promise.race([done, (await task.enqueue(index)).result({ timeoutMs: 5000 })]);

  for (const index of [0, 1, 2]) await assert.rejects(run(index), { name: "JobFailedError", message: /returned/ });
  assert.equal(await run(3), "fine");
});

test("a suspected job runs alone", async (t) => {
  const own = await proxied(t, (_url, text, response) => {
    const end = response.end.bind(response);
    if (text.includes(`"topic":"${crashing.name}"`)) {
      response.end = () => end(text.replace('"receipt_handle"', '"isolated":true,"receipt_handle"'));
    }
  });
  const app = new App(own);
  const [first, suspect] = [gate(), gate()];
  const events = [];
  const crashing = app.task(newName(), () => (events.push("suspect"), suspect));
  const other = app.task(newName(), (name) => (events.push(name), first));
  await work(t, app, { concurrency: 4 });
  const before = await other.enqueue("before");
  await until(() => events.length === 1);

  const job = await crashing.enqueue();
  await until(async () => (await job.status()).state_name === "running");
  const after = await other.enqueue("after");
  await sleep(300);
  assert.deepEqual(events, ["before"]);

  first.open();
  await until(() => events.length === 2);
  assert.deepEqual([(await before.status()).state_name, (await after.status()).state_name], ["done", "pending"]);
  suspect.open();
  await after.result();
  assert.deepEqual(events, ["before", "suspect", "after"]);
});

test("a worker outlasts an outage before its first poll", async (t) => {
  let isDown = true;
  const cut = (url, _text, response) => isDown && url === "/v1/work" && response.destroy();
  const app = new App(await proxied(t, cut, { timeoutMs: 1000 }));
  const task = app.task(newName(), () => "ran");
  const { done, log } = await work(t, app);
  await Promise.race([done, until(() => log.some((line) => line.includes("will keep trying")), 5000)]);

  isDown = false;
  assert.equal(await (await task.enqueue()).result(), "ran");
});

test("a key without ordered or fair warns once", async (t) => {
  const texts = warnings(t);
  const app = new App(client);
  const tasks = [{ fair: false }, { fair: false, ordered: true }, {}].map((options) =>
    app.task(newName(), options, () => {}),
  );
  for (const task of [...tasks, ...tasks]) await task.enqueue({}, { key: "a" });
  assert.equal(texts.length, 1);
  assert.match(texts[0], new RegExp(`${tasks[0].name}.*ordered: true`));
});

test("a worker logs each outage once", async (t) => {
  const own = await Broker.start();
  const app = new App(own.client());
  const tasks = [newName(), newName()].map((name) => app.task(name, () => {}));
  const logger = newLogger();
  const lines = () => logger.lines.filter((line) => line.includes("the broker is") && line.includes(own.url));
  const controller = new AbortController();

  await own.kill();
  const done = app.run({ logger, signal: controller.signal });
  t.after(() => (controller.abort(), done.finally(() => own.stop())));

  for (const count of [0, 2]) {
    if (count > 0) await own.kill();
    await until(() => lines().length > count, 10_000);
    await own.restart();
    await until(() => lines().length > count + 1, 10_000);
    for (const task of tasks) await (await task.enqueue()).result();

    assert.equal(lines().length, count + 2);
    assert.match(lines()[count], /unreachable, and the worker is still trying/);
    assert.match(lines()[count + 1], /is reachable/);
  }
});
