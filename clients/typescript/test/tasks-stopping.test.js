// How a worker inside the program stops jobs, and survives odd ones.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Retry } from "mortarmq";
import { App } from "mortarmq/tasks";

import { gate, newLogger, newName, polls, proxied, startNode, work, writeFiles } from "./support-tasks.js";
import { client, newTopic, start, until } from "./support.js";

test("a job that ignores its timeout keeps its lease until it ends", async (t) => {
  const app = new App(client);
  const finish = gate();
  let runs = 0;
  const task = app.task(newName(), { timeoutMs: 50, maxAttempts: 1 }, () => (runs++, finish));
  const { log } = await work(t, app, { concurrency: 2 });
  const job = await task.enqueue();

  await until(() => log.some((line) => line.includes(`${job.id} has not stopped after its timeout`)));
  assert.equal((await job.status()).state_name, "running");
  finish.open();
  await assert.rejects(job.result(), { state: "dead", message: /HandlerTimeoutError/ });
  assert.equal(runs, 1);
});

test("run fails when jobs that do not stop hold every slot", async (t) => {
  const app = new App(client);
  await app.task(newName(), { timeoutMs: 50 }, () => new Promise(() => {})).enqueue();
  await assert.rejects((await work(t, app)).done, /hold all 1 slots.*mortarmq-worker/);
});

for (const [name, cancel] of Object.entries({
  "a job's cancel": (job) => job.cancel({ running: true }),
  "the client's cancel": (job) => client.cancel(job, { running: true }),
  cancelBatch: async (job) => (await client.cancelBatch([job], { running: true }))[0].job,
})) {
  test(`${name} aborts the signal of a running job`, async (t) => {
    const app = new App(client);
    const [started, aborted] = [gate(), gate()];
    const task = app.task(newName(), { leaseMs: 3000 }, async (_input, { signal }) => {
      started.open();
      await once(signal, "abort");
      aborted.open(signal.reason);
    });
    await work(t, app);
    const job = await task.enqueue();
    await started;

    await assert.rejects(job.cancel(), { name: "JobConflictError" });
    assert.equal((await cancel(job)).state_name, "canceled");
    assert.match((await aborted).message, /was canceled/);
    await assert.rejects(job.result(), { name: "JobFailedError", state: "canceled" });
  });
}

test("no option of a cancel is ignored", async () => {
  const job = await new App(client).task(newName(), () => {}).enqueue();
  await assert.rejects(job.cancel({ force: true }), /unknown name "force"/);
  await assert.rejects(job.cancel({ running: "yes" }), /true or false/);
  await assert.rejects(job.cancel(true), /must be an object/);
  await assert.rejects(client.retryBatch([job], { running: true }), /unknown name "running"/);
});

test("any thrown value fails only its attempt", async () => {
  const revoked = Proxy.revocable({}, {});
  revoked.revoke();
  const get = () => assert.fail("a getter");
  const values = [
    revoked.proxy,
    Object.defineProperties(new Error(), { stack: { get }, message: { get } }),
    Object.assign(new Error(), { name: Symbol() }),
    Object.assign(new Retry("x", { delayMs: 1 }), { delayMs: Infinity }),
    undefined,
  ];
  const app = new App(client);
  const task = app.task(newName(), { maxAttempts: 1 }, (index) => Promise.reject(values[index]));
  const jobs = await Promise.all(values.map((_, index) => task.enqueue(index)));

  assert.equal(await app.drain({ logger: newLogger(), raiseErrors: false }), values.length);
  for (const job of jobs) assert.equal((await job.status()).state_name, "dead");
});

test("a job that arrives during a block is left to another worker", async (t) => {
  const name = newName();
  const source = `
    import { App } from "mortarmq/tasks";
    const app = new App();
    app.task("${name}", { maxAttempts: 1 }, () => {});
    process.on("SIGUSR2", () => {
      console.log("blocking");
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    });
    await app.run();`;
  const worker = startNode(t, writeFiles(t, { "tasks.js": source }), "tasks.js");
  await until(async () => worker.output.includes("serves") && polls(name));
  worker.child.kill("SIGUSR2");
  await until(() => worker.output.includes("blocking"));

  const app = new App(client);
  const job = await app.task(name, (_input, { attempt }) => attempt).enqueue();
  await work(t, app);
  assert.equal(await job.result({ timeoutMs: 20_000 }), 1);
});

for (const status of [404, 401, 302, 200]) {
  test(`a proxy's ${status} is an outage`, async (t) => {
    let isDown = false;
    const refusals = [0, 0, 0];
    const refuse = (index, response) => isDown && ++refusals[index] && response.writeHead(status).end("a page");
    const [forTasks, forPlain, forResults] = await Promise.all(
      refusals.map((_, index) => proxied(t, () => {}, { refuse: refuse.bind(null, index) })),
    );
    const app = new App(forTasks);
    const task = app.task(newName(), () => "ran");
    const topic = await newTopic();
    const handled = [];
    const workers = [await work(t, app), start(t, topic, (message) => handled.push(message), { client: forPlain })];
    await until(async () => (await polls(task.name)) && polls(topic));

    const job = await task.enqueue({}, { delayMs: 3_600_000 });
    isDown = true;
    const result = new App(forResults).job(job.id).result();
    await Promise.race([result, ...workers.map(({ done }) => done), until(() => refusals.every((count) => count > 3))]);

    isDown = false;
    await job.runNow();
    await client.publish(topic, 1);
    assert.equal(await result, "ran");
    await until(() => handled.length > 0);
    await Promise.all([workers[0].stop(), workers[1].worker.stop()]);
  });
}
