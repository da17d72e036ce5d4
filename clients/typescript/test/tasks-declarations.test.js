import assert from "node:assert/strict";
import { test } from "node:test";

import { App } from "mortarmq/tasks";

import { application } from "./support-command.js";
import { fail, newApp, newLogger, newName, proxied, work, writeFiles, startNode, COMMAND } from "./support-tasks.js";
import { broker, client, until } from "./support.js";

/** Starts a worker of an app that has one task. */
function deploy(t, name, options, appName) {
  const app = new App(client, { name: appName });
  app.task(name, options, () => {});
  return work(t, app);
}

/** A client that records its declarations. `change` can edit the response to each, which asks for the next in 20 ms. */
async function recorded(t, change = () => {}) {
  const bodies = [];
  const own = await proxied(t, (url, text, response, body) => {
    if (url !== "/v1/declarations") return;
    const reply = { ...JSON.parse(text), interval_ms: 20 };
    bodies.push(JSON.parse(body));
    change(reply, bodies.length);
    response.end(JSON.stringify(reply));
  });
  return { own, bodies, phases: () => bodies.map(({ phase }) => phase).join(" ") };
}

test("the name of an app keeps its tasks apart", async (t) => {
  const [billing, shop] = [newName(), newName()];
  await deploy(t, "cleanup", { cron: "0 3 * * *" }, billing);
  await deploy(t, "cleanup", {}, shop);

  assert.equal((await client.schedules(`${billing}.cleanup`)).length, 1);
  assert.deepEqual(await client.schedules(`${shop}.cleanup`), []);
});

test("a task of a named app has both names", async () => {
  const app = new App({ name: newName(), urls: broker.url, token: "", logger: newLogger() });
  const task = app.task("charge", () => {});
  assert.equal(task.name, `${app.name}.charge`);

  for (const tasks of [["charge"], [task.name], ["charge", task.name]]) {
    await task.enqueue();
    assert.equal(await app.drain({ tasks }), 1);
  }
});

test("no option of an app is ignored", () => {
  for (const name of ["", "a b", "$dlq", "..", "a..b", ".a", "a.", "a".repeat(65), 1]) {
    assert.throws(() => new App({ name }), /the name of an app must be/);
  }
  assert.throws(() => new App({ nmae: "a" }), /unknown name "nmae".*name, logger, store, inlineBytes, urls/);
  assert.throws(() => new App(client, { timeoutMs: 1 }), /unknown name "timeoutMs"/);
  assert.throws(() => new App({}, { timeoutMs: 1 }), /unknown name "timeoutMs"/);
  assert.throws(() => new App({ logger: {} }), /logger must have/);
});

test("a second project without a name is refused, and with `name: null` gets a warning", async (t) => {
  const name = newName();
  await deploy(t, name, { cron: "0 3 * * *" });
  const startProject = (options) => {
    const source = `import { App } from "${new URL("../dist/tasks/index.js", import.meta.url)}";
      export const app = new App(${options});
      app.task("${name}", () => {});`;
    const directory = writeFiles(t, { "tasks.mjs": source, "package.json": '{ "name": "shop" }' });
    return startNode(t, directory, COMMAND, "tasks.mjs");
  };

  const refused = startProject("");
  assert.equal(await refused.exited, 1);
  assert.match(refused.output, /name: null/);

  const worker = startProject("{ name: null }");
  await until(() => worker.output.includes(" serves "));

  assert.match(worker.output, new RegExp(`mortarmq ${name}: .*\\bmortarmq\\b`));
  assert.equal((await client.schedules(name)).length, 1);
});

test("an option that leaves the code is reset", async (t) => {
  const name = newName();
  await (await deploy(t, name, { maxAttempts: 1 })).stop();

  const { log } = await deploy(t, name, {});
  assert.equal((await client.getGroup(name)).settings.max_attempts, 40);
  assert.match(log.join(), /reset max_attempts=1/);
});

test("an old worker that restarts leaves the schedule of the new one", async (t) => {
  const name = newName();
  await deploy(t, name, { cron: "0 3 * * *" });

  const old = await deploy(t, name, {});
  assert.equal((await client.schedules(name)).length, 1);
  await old.stop();
  assert.equal((await client.schedules(name)).length, 1);
});

test("a worker declares at its start, regularly, and at its stop", async (t) => {
  const { own, bodies, phases } = await recorded(t);
  const app = new App(own, { name: newName() });
  app.task("a", { maxAttempts: 3, maxPriority: 1 }, fail).onDead(fail);
  app.task("b", fail);

  const { stop } = await work(t, app, { tasks: ["a"], concurrency: 3 });
  await until(() => bodies.length > 2);
  await stop();
  assert.match(phases(), /^start (run )+stop$/);

  const task = {
    topic: `${app.name}.a`,
    source: "mortarmq",
    settings: { max_attempts: 3 },
    max_priority: 1,
    terms: {},
    on_dead: true,
  };
  const origin = "test/tasks-declarations.test";
  const expected = { app: app.name, worker: bodies[0].worker, tasks: [task], other_tasks: [`${app.name}.b`] };
  for (const body of bodies)
    assert.deepEqual(body, { ...expected, origin, create_topics: true, slots: 3, phase: body.phase });
});

test("a drain leaves schedules alone", async (t) => {
  const [kept, unset] = [newName(), newName()];
  await (await deploy(t, kept, { cron: "@yearly" })).stop();

  const { app } = newApp();
  app.task(kept, fail);
  app.task(unset, { cron: "@yearly" }, fail);
  await app.drain();
  assert.deepEqual([(await client.schedules(kept)).length, (await client.schedules(unset)).length], [1, 0]);
});

test("a shard that is down delays no job, and its problem is logged once", async (t) => {
  const name = newName();
  const { own, phases } = await recorded(t, (reply, count) => {
    reply.notices = [{ topic: name, level: "warning", text: "a lasting notice" }];
    if (count <= 2) reply.errors = [{ topic: name, status: 503, error: "no leader" }];
    if (count > 3) reply.errors = [{ topic: name, status: 400, code: "INVALID", error: "refused later" }];
  });
  const app = new App(own);
  const job = await app.task(name, () => "done").enqueue();

  const { records, stop } = await work(t, app);
  assert.equal(await job.result(), "done");
  await until(() => phases().startsWith("start start start run run run"));
  await stop();
  const levels = (text) => records.filter(({ message }) => message.endsWith(text)).map(({ level }) => level);
  assert.deepEqual(["a lasting notice", "no leader", "refused later"].map(levels), [["warn"], ["warn"], ["error"]]);
});

test("the command declares while its only process is blocked", async (t) => {
  const { own, bodies } = await recorded(t);
  const { task, start } = application(t, { app: `new App("${own.url}")` });
  const worker = start("--concurrency", "1");
  await task.enqueue("block");
  await until(() => worker.output.includes("running block"));

  const before = bodies.length;
  await until(() => bodies.length > before + 2);
  assert.equal(bodies.at(-1).phase, "run");
});

test("a worker inside a program declares while a job blocks it", async (t) => {
  const { own, bodies } = await recorded(t);
  const program = `import { App } from "mortarmq/tasks";
    const app = new App("${own.url}");
    const task = app.task("${newName()}", () => {
      console.log("blocking");
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    });
    await task.enqueue();
    await app.run();`;
  const worker = startNode(t, writeFiles(t, { "main.js": program }), "main.js");
  await until(() => worker.output.includes("blocking"));

  const before = bodies.length;
  await until(() => bodies.length > before + 2, 15_000);
  assert.equal(bodies.at(-1).phase, "run");
});

test("a deleted topic gets its schedule again", async (t) => {
  const name = newName();
  await deploy(t, name, { cron: "@yearly" });
  await client.deleteTopic(name);
  await until(() => client.getSchedule(name, "task").catch(() => false), 8000);
});

test("the options of an app can follow any form of its client", () => {
  for (const first of [undefined, { timeoutMs: 1 }, "http://127.0.0.1:1", client]) {
    assert.equal(new App(first, { name: "shop" }).name, "shop");
  }
  assert.throws(() => new App({ name: "shop" }, { name: "billing" }), /name is in both arguments/);
});

test("a task with onDead gets no job until the broker has its declaration", async (t) => {
  const [watched, other] = [newName(), newName()];
  let isDown = true;
  const own = await proxied(t, (url, text, response) => {
    const errors = [{ topic: watched, status: 503, error: "no leader" }];
    if (isDown && url === "/v1/declarations") response.end(JSON.stringify({ ...JSON.parse(text), errors }));
  });
  const app = new App(own);
  const task = app.task(watched, () => isDown);
  task.onDead(fail);
  const job = await task.enqueue();
  const probe = app.task(other, () => {});

  await work(t, app);
  for (let count = 0; count < 3; count++) await (await probe.enqueue()).result();
  isDown = false;
  assert.equal(await job.result(), false);
});
