import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "mortarmq";
import { App } from "mortarmq/tasks";

import { gate, newName, polls, work } from "./support-tasks.js";
import { batchOf, broker, client, counters, serve, until } from "./support.js";

async function flood(task, count) {
  await task.enqueue();
  await client.publishBatch(task.name, batchOf(count - 1));
}

/** Starts a worker with one slot, a task that blocks it, and a second task that it is polling. */
async function blockable(t, options = {}) {
  const app = new App(client);
  const finish = gate();
  const started = gate();
  const slow = app.task(newName(), () => (started.open(), finish));
  const other = app.task(newName(), options, () => "busy worker");

  const worker = await work(t, app, { graceMs: 30_000 });
  await until(() => polls(other.name));
  const block = async () => {
    const job = await slow.enqueue();
    await started;
    return job;
  };
  return { ...worker, other, block, finish };
}

test("tasks share the concurrency", async (t) => {
  const app = new App(client);
  const counts = { running: 0, most: 0, done: 0 };
  const run = async () => {
    counts.most = Math.max(counts.most, ++counts.running);
    await sleep(Math.random() * 20);
    counts.running--;
    counts.done++;
  };
  const tasks = Array.from({ length: 5 }, () => app.task(newName(), run));

  await work(t, app, { concurrency: 3 });
  await Promise.all(tasks.map((task) => flood(task, 20)));
  await until(() => counts.done === 100);
  assert.equal(counts.most, 3);
});

test("backlogs take turns", async (t) => {
  const app = new App(client);
  const order = [];
  const tasks = [..."abc"].map((letter) => app.task(newName(), () => void order.push(letter)));
  for (const task of tasks) await flood(task, 20);

  await work(t, app);
  await until(() => order.length === 60);
  assert.deepEqual(new Set(order.slice(0, 10)), new Set("abc"), order.join(""));
});

for (const options of [{}, { rateLimit: 1, rateIntervalMs: 500 }]) {
  test(`a flood starves no task with ${JSON.stringify(options)}`, async (t) => {
    const app = new App(client);
    const flooded = app.task(newName(), () => sleep(150));
    const other = app.task(newName(), options, () => "ran");
    await flood(flooded, 1000);

    await work(t, app);
    for (const job of [await other.enqueue(), await other.enqueue(), await other.enqueue()]) await job.result();
    assert((await counters(flooded.name)).depth > 900);
  });
}

test("slow jobs leave slots to a fast task", async (t) => {
  const app = new App(client);
  const finish = gate();
  const slow = app.task(newName(), () => finish);
  const fast = app.task(newName(), () => {});
  await flood(slow, 10);
  await flood(fast, 50);

  await work(t, app, { concurrency: 2 });
  await until(async () => (await counters(fast.name)).delivered === 50);
  await until(async () => (await counters(slow.name)).in_flight === 2);
  finish.open();
});

test("a busy worker leaves jobs to an idle one", async (t) => {
  const { other, block, finish } = await blockable(t);
  await block();
  const job = await other.enqueue();

  const idle = new App(client);
  idle.task(other.name, (_input, { attempt }) => ["idle worker", attempt]);
  await work(t, idle);
  assert.deepEqual(await job.result(), ["idle worker", 1]);
  finish.open();
});

test("a busy worker ends its polls", async (t) => {
  const { other, block, finish } = await blockable(t, { rateLimit: 1, rateIntervalMs: 3_600_000 });
  await block();
  await until(async () => (await polls(other.name)) === 0);

  // A release would use up the rate limit for an hour.
  const job = await other.enqueue();
  finish.open();
  assert.equal(await job.result(), "busy worker");
});

test("a stop finishes the running jobs", async (t) => {
  const { other, block, finish, stop, log } = await blockable(t);
  const running = await block();
  const stopped = stop();
  const late = await other.enqueue();

  finish.open("finished");
  await stopped;
  assert.equal(await running.result(), "finished");
  assert.deepEqual([(await late.status()).state_name, (await late.status()).attempts], ["pending", 0]);
  assert.match(log.at(-1), /has stopped/);
});

test("acks are batched, and fetch the next jobs", async (t) => {
  const routes = [];
  const { url } = await serve(t, async (request, body, response) => {
    routes.push(`${request.url} ${body}`);
    const { method, headers } = request;
    const init = { method, body: body.length > 0 ? body : undefined, headers: { ...headers, host: "127.0.0.1" } };
    const reply = await fetch(broker.url + request.url, init).catch(() => Response.error());
    response.writeHead(reply.status || 502).end(await reply.text());
  });
  const app = new App(new Client({ urls: url, token: "" }));
  const task = app.task(newName(), (n) => n * 2);
  const jobs = await Promise.all(Array.from({ length: 200 }, (_, n) => task.enqueue(n)));

  const { stop } = await work(t, app, { concurrency: 50 });
  await until(async () => (await counters(task.name)).delivered === 200);
  await stop();
  assert(routes.length < 50 && routes.some((route) => /"action":"ack".*"max":50/.test(route)), routes.join("\n"));
  for (const [n, job] of jobs.entries()) assert.equal((await client.job(job.id)).result, n * 2);
});

test("a lease is renewed", async (t) => {
  const app = new App(client);
  const task = app.task(newName(), { leaseMs: 1000 }, (_input, { attempt }) => sleep(2200, attempt));
  await work(t, app);
  assert.equal(await (await task.enqueue()).result(), 1);
});

test("a worker and a waiter outlast a restart", async (t) => {
  const app = new App(client);
  const task = app.task(newName(), () => "done");
  await work(t, app);
  const job = await task.enqueue({}, { delayMs: 3_600_000 });
  const result = job.result();

  await broker.restart();
  await job.runNow();
  assert.equal(await result, "done");
});
