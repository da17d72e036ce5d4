import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";

import { NotFoundError } from "mortarmq";
import { App, Postpone, Retry } from "mortarmq/tasks";
import { Broker } from "mortarmq/testing";
import { z } from "zod";

import { Repeats } from "../dist/tasks/worker/repeats.js";
import { fail, newApp, newLogger, newName, PACKAGE, proxied, startNode, writeFiles } from "./support-tasks.js";
import { broker as production, client } from "./support.js";

async function startBroker(t) {
  const broker = await Broker.start();
  t.after(() => broker.stop());
  return broker;
}

test("a test runs no job of the app's own broker", async (t) => {
  const app = new App({ urls: production.url, timeoutMs: 6000 });
  const seen = [];
  const remind = app.task(newName(), (user) => void seen.push(user));
  const real = await remind.enqueue("a real customer", { delayMs: 7 * 86_400_000 });

  const broker = await startBroker(t);
  await remind.enqueue("a test user");
  await app.drain({ skipDelays: true });
  assert.deepEqual(seen, ["a test user"]);

  await broker.stop();
  assert.equal((await app.job(real.id).status()).state_name, "delayed");
  assert.equal(process.env.MORTARMQ_TEST_BROKERS, undefined);
});

test("a test without a test broker reaches no other", async (t) => {
  const name = newName();
  const cwd = writeFiles(t, {
    "forgetful.test.mjs": `
      import assert from "node:assert/strict";
      import { test } from "node:test";
      import { App } from "mortarmq/tasks";

      const app = new App();
      const remind = app.task("${name}", () => 1);

      test("forgetful", async () => {
        assert.equal(await remind(), 1);
        for (const call of [remind.enqueue, remind.enqueued, () => app.drain(), () => app.run()]) {
          await assert.rejects(call(), /Broker.start.*MORTARMQ_TEST_REAL_BROKER=1/);
        }
        process.env.MORTARMQ_TEST_REAL_BROKER = "1";
        await remind.enqueue();
      });`,
  });
  const env = { PATH: process.env.PATH, MORTARMQ_URL: production.url };
  await promisify(execFile)(process.execPath, ["--test", "forgetful.test.mjs"], { cwd, env });
  assert.equal((await client.getGroup(name)).depth, 1);

  const program = `import { App } from "mortarmq/tasks"; await new App().task("${name}", () => {}).enqueue();`;
  await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", program], {
    cwd,
    env: { ...env, NODE_ENV: "test" },
  });
});

test("a child process uses the test's broker", async (t) => {
  const [broker, name] = [await startBroker(t), newName()];
  const program = `import { App } from "mortarmq/tasks"; await new App().task("${name}", () => {}).enqueue(1);`;
  const child = startNode(t, PACKAGE, "--input-type=module", "--eval", program);
  assert.equal(await child.exited, 0, child.output);

  assert.equal((await broker.client().getGroup(name)).depth, 1);
  await assert.rejects(client.getTopic(name), { code: "UNKNOWN_TOPIC" });
});

test("an app uses the newest test broker, unless it names another", async (t) => {
  const name = newName();
  const anywhere = new App(client).task(name, () => {});
  const older = await startBroker(t);
  const pinned = new App(older.client()).task(name, () => {});
  await anywhere.enqueue("first");

  const newer = await startBroker(t);
  await anywhere.enqueue("second");
  await pinned.enqueue("third");
  assert.deepEqual(await anywhere.enqueued(), ["second"]);

  await newer.stop();
  assert.deepEqual(await anywhere.enqueued(), ["first", "third"]);
  await assert.rejects(Broker.start({ redirectApps: "no" }), /redirectApps must be true or false/);
});

test("raiseErrors throws the first failure, and settles it", async () => {
  const { app } = newApp();
  const error = new Error("1 is not 2");
  const task = app.task(newName(), () => Promise.reject(error));
  const jobs = [await task.enqueue(), await task.enqueue()];

  await assert.rejects(app.drain({ skipDelays: true }), (thrown) => thrown === error);
  const statuses = await Promise.all(jobs.map((job) => job.status()));
  assert.deepEqual(statuses.map(({ state, attempts }) => `${state} ${attempts}`).sort(), ["pending 0", "scheduled 1"]);
  await assert.rejects(app.drain({ raiseErrors: 1 }), /raiseErrors must be true or false/);
});

test("raiseErrors lets a job postpone itself, and retry until its last attempt", async () => {
  const { app } = newApp();
  const verdicts = [
    new Postpone({ delayMs: 1 }),
    new Retry("first", { delayMs: 1 }),
    new Retry("last", { delayMs: 1 }),
  ];
  await app.task(newName(), { maxAttempts: 2 }, () => Promise.reject(verdicts.shift())).enqueue();
  await assert.rejects(app.drain({ skipDelays: true }), { name: "Retry", message: "last" });
});

test("raiseErrors throws a timeout, and the errors of middleware and onDead", async () => {
  const slow = newApp().app;
  await slow.task(newName(), { timeoutMs: 20 }, (_input, { signal }) => once(signal, "abort")).enqueue();
  await assert.rejects(slow.drain(), { name: "HandlerTimeoutError" });

  const surrounded = newApp().app.use(fail);
  await surrounded.task(newName(), () => {}).enqueue();
  await assert.rejects(surrounded.drain(), /boom/);

  const { app } = newApp();
  app.onDead(() => Promise.reject(new Error("in onDead")));
  await app.task(newName(), { maxAttempts: 1 }, fail).enqueue();
  await assert.rejects(app.drain(), /boom/);
  await assert.rejects(app.drain(), /in onDead/);
});

test("enqueued lists the waiting inputs in order", async () => {
  const app = new App(client);
  const task = app.task(newName(), { schema: z.number(), backoffMs: 3_600_000 }, (n) => assert.notEqual(n, 1));
  assert.deepEqual(await task.enqueued(), []);

  for (const n of [0, 1]) await task.enqueue(n);
  await app.drain({ logger: newLogger(), raiseErrors: false });
  const later = Array.from({ length: 30 }, (_, index) => index + 2);
  for (const n of later) await task.enqueue(n, { delayMs: n % 2 ? 3_600_000 : 0 });
  assert.deepEqual(await task.enqueued(), [1, ...later]);

  await client.publish(task.name, { old: true });
  await assert.rejects(task.enqueued(), /cannot read the job .* invalid input/);
});

test("a job's handle from before the test broker does not reach its own broker", async (t) => {
  const app = new App(client);
  const real = await app.task(newName(), () => {}).enqueue(undefined, { delayMs: 3_600_000 });

  const broker = await startBroker(t);
  for (const method of ["status", "result", "runNow", "retry", "cancel"]) {
    await assert.rejects(real[method](...(method === "result" ? [{ timeoutMs: 0 }] : [])), NotFoundError, method);
  }
  await broker.stop();
  assert.equal((await real.status()).state_name, "delayed");
});

test("a test that restores the environment stays on the test broker", async (t) => {
  const task = new App(client).task(newName(), () => {});
  const broker = await startBroker(t);
  delete process.env.MORTARMQ_TEST_BROKERS;

  await task.enqueue();
  await assert.rejects(client.getTopic(task.name), { code: "UNKNOWN_TOPIC" });
  assert.equal((await broker.client().getGroup(task.name)).depth, 1);
});

test("a drain runs a job whose delay ends while it lists the delayed ones", async (t) => {
  let lists = 0;
  const own = await proxied(t, async (url, _text, response) => {
    if (!url.includes("state=delayed") || lists++ > 0) return;
    await own.runNow(job.id);
    response.end(JSON.stringify({ jobs: [], next_page_token: "" }));
  });
  const app = new App(own, { logger: newLogger() });
  const task = app.task(newName(), (_input, { step }) => step.sleep("nap", 3_600_000));
  const job = await task.enqueue({}, { delayMs: 3_600_000 });

  await app.drain({ skipDelays: true });
  assert.equal((await job.status()).state_name, "done");
});

test("a drain names a job that always pauses its task", async () => {
  const { app } = newApp();
  let runs = 0;
  const task = app.task(newName(), () => {
    if (++runs < 110) throw new Postpone({ delayMs: 3000, pauseTask: true });
  });
  const { id } = await task.enqueue();
  await assert.rejects(app.drain({ skipDelays: true }), new RegExp(`${task.name}: the job ${id} has run 101 times`));
});

test("a drain allows a job 1,000 runs without success", () => {
  for (const action of ["nack", "postpone", "dead", "release"]) {
    const repeats = new Repeats();
    const count = (id) => repeats.count({ topic: "sync", id }, { action });
    for (let run = 0; run < 1000; run++) assert.equal(count("a") ?? count("b"), undefined);
    assert.match(count("a").message, /sync: the job a has run 1001 times/);
  }
});
