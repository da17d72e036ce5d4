import assert from "node:assert/strict";
import { test } from "node:test";

import { App } from "mortarmq/tasks";

import { gate, newLogger, newName, proxied, startNode, warnings, work, writeFiles } from "./support-tasks.js";
import { batchOf, broker, client, downUrl, drain, serve, until } from "./support.js";

test("5,000 results share four connections and one signal", async (t) => {
  const texts = warnings(t);
  const sockets = new Set();
  let most = 0;
  const seen = new Set();
  const own = await proxied(t, (_url, _text, response, body) => {
    sockets.add(response.socket);
    most = Math.max(most, [...sockets].filter(({ readyState }) => readyState === "open").length);
    for (const id of JSON.parse(body).ids) seen.add(id);
  });
  const app = new App(client);
  const task = app.task(newName(), (n) => n);
  await app.drain();
  const ids = [];
  while (ids.length < 5000) ids.push(...(await client.publishBatch(task.name, batchOf(1000))).map(({ id }) => id));

  const { signal } = new AbortController();
  const waiter = new App(own);
  const results = Promise.all(ids.map((id) => waiter.job(id).result({ signal })));
  await until(() => seen.size === ids.length);
  await work(t, app, { concurrency: 100 });

  assert((await results).every((result, index) => result === index % 1000));
  assert(most <= 4, `${most} connections`);
  assert.deepEqual(texts, []);
});

test("responses that arrive together open no fifth connection", async (t) => {
  const sockets = new Set();
  const held = [];
  const { url } = await serve(t, (_request, body, response) => {
    const job = { topic: "any", state_name: "done", result: 1 };
    const results = JSON.parse(body).ids.map((id, at) => (at < 500 ? { id, status: 200, job } : { id, status: 202 }));
    sockets.add(response.socket);
    held.push(() => response.end(JSON.stringify({ results })));
  });
  const timer = setInterval(() => held.splice(0).forEach((respond) => respond()), 20);
  t.after(() => clearInterval(timer));

  const app = new App(url);
  await Promise.all(Array.from({ length: 8000 }, (_, n) => app.job(`id${n}`).result()));
  assert(sockets.size <= 4, `${sockets.size} connections`);
});

test("a result passes those that never come", async (t) => {
  const app = new App(client);
  const task = app.task(newName(), (n) => n);
  await work(t, app);

  const controller = new AbortController();
  const waits = [];
  for (let count = 0; count < 6; count++) {
    const job = await task.enqueue(count, { delayMs: 3_600_000 });
    waits.push(assert.rejects(job.result({ signal: controller.signal }), /enough/));
  }
  assert.equal(await (await task.enqueue(7)).result({ timeoutMs: 5000 }), 7);
  controller.abort(new Error("enough"));
  await Promise.all(waits);
});

test("only a wait keeps the process alive", async (t) => {
  const job = await new App(client).task(newName(), () => {}).enqueue();
  const source = `
    import { App } from "mortarmq/tasks";
    const job = new App().job("${job.id}");
    for (const options of [{ timeoutMs: 100 }, { signal: AbortSignal.timeout(100) }]) {
      await job.result(options).catch(({ name }) => console.log(name));
    }
    setTimeout(() => process.exit(3), 5000).unref();`;
  const caller = startNode(t, writeFiles(t, { "wait.js": source }), "wait.js");
  assert.deepEqual([await caller.exited, caller.output], [0, "ResultTimeoutError\nTimeoutError\n"]);
});

test("an outage lasts until the caller's deadline", async (t) => {
  const job = new App({ urls: await downUrl(t), timeoutMs: 100 }).job("id");
  const startedAt = performance.now();
  await assert.rejects(job.result({ timeoutMs: 1500 }), { name: "ResultTimeoutError", message: /cannot connect/ });
  assert(performance.now() - startedAt >= 1500);
});

test("a job gives up its slot while it waits, and needs one to continue", async (t) => {
  const app = new App(client);
  const counts = { running: 0, most: 0 };
  const busy = async () => {
    counts.most = Math.max(counts.most, ++counts.running);
    await client.getTopic(part.name);
    counts.running--;
  };
  const part = app.task(newName(), async (n) => (await busy(), n));
  const whole = app.task(newName(), async () => {
    const jobs = [await part.enqueue(1), await part.enqueue(2)];
    const [a, b] = await Promise.all(jobs.map((job) => job.result()));
    await busy();
    return a + b;
  });
  const jobs = await Promise.all(Array.from({ length: 8 }, () => whole.enqueue()));

  await work(t, app, { concurrency: 1 });
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), Array(8).fill(3));
  assert.equal(counts.most, 1);
});

test("a drain gets through a job that waits for a delayed one", async () => {
  const app = new App(client);
  const part = app.task(newName(), () => "part");
  const whole = app.task(newName(), async () => (await part.enqueue({}, { delayMs: 3_600_000 })).result());
  const job = await whole.enqueue();

  assert.equal(await app.drain({ skipDelays: true }), 2);
  assert.equal(await job.result(), "part");
});

test("a timeout ends a wait inside the job", async () => {
  const app = new App(client);
  const never = await new App(client).task(newName(), () => {}).enqueue();
  const thrown = gate();
  const job = await app
    .task(newName(), { timeoutMs: 200, maxAttempts: 1 }, () => never.result().catch(thrown.open))
    .enqueue();

  await app.drain({ logger: newLogger(), raiseErrors: false });
  assert.equal((await thrown).name, "HandlerTimeoutError");
  await assert.rejects(job.result(), /HandlerTimeoutError/);
});

test("a result that would be rounded is unavailable, and the others of its request are not", async (t) => {
  const app = new App(client);
  const foreign = app.task(newName(), () => {});
  const texts = ['{"ids": [-1234567890123456789]}', '["1234567890123456789", 9007199254740992, 0.1234567890123456]'];
  const jobs = await foreign.enqueueMany([0, 1]);
  await drain(t, foreign.name, async (message) => {
    const url = `${broker.url}/v1/topics/${foreign.name}/ack?receipt_handle=${message.receiptHandle}`;
    const headers = { "content-type": "application/json", "x-narad-client": "test" };
    assert((await fetch(url, { method: "POST", headers, body: `{"result": ${texts[message.json()]}}` })).ok);
  });

  const rounded = { name: "ResultUnavailableError", message: /is unavailable: .* return it as a string/ };
  const [, exact] = await Promise.all([assert.rejects(jobs[0].result(), rounded), jobs[1].result()]);
  assert.deepEqual(exact, JSON.parse(texts[1]));
  assert.equal((await jobs[0].status()).result, null);

  const parent = await app.task(newName(), (_, { step }) => step.wait("both", jobs)).enqueue();
  await app.drain({ raiseErrors: false });
  await assert.rejects(parent.result({ timeoutMs: 0 }), { name: "JobFailedError", message: rounded.message });
});
