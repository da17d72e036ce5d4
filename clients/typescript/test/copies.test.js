// A process that both imports and requires the package has two copies of it, as has one with two installations.

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { runInNewContext } from "node:vm";

import * as own from "mortarmq";
import * as ownTasks from "mortarmq/tasks";

import { COMMAND, newApp, newLogger, newName, PACKAGE, startNode, work, writeFiles } from "./support-tasks.js";
import { broker, client, counters, downUrl, drain, newTopic, until } from "./support.js";

const ENTRIES = ["mortarmq", "mortarmq/tasks", "mortarmq/postgres", "mortarmq/otel", "mortarmq/testing"];

/** A project with an installation of its own. */
function project(t, files) {
  const directory = writeFiles(t, { "package.json": "{}", ...files });
  for (const name of ["package.json", "dist"]) {
    cpSync(join(PACKAGE, name), join(directory, "node_modules/mortarmq", name), { recursive: true });
  }
  return directory;
}

const installed = project({ after }, { "all.mjs": ENTRIES.map((name) => `export * from "${name}";`).join("") });
const require = createRequire(import.meta.url);
const COPIES = {
  installed: await import(pathToFileURL(join(installed, "all.mjs"))),
  required: Object.assign({}, ...ENTRIES.map(require)),
};

test("require needs no support for ES modules, which Jest lacks, and gives the same names", async (t) => {
  const program = `console.log(JSON.stringify(${JSON.stringify(ENTRIES)}.map((it) => Object.keys(require(it)).sort())))`;
  const child = startNode(t, installed, "--no-require-module", "--eval", program);
  assert.equal(await child.exited, 0, child.output);

  const imported = await Promise.all(ENTRIES.map(async (name) => Object.keys(await import(name))));
  assert.deepEqual(JSON.parse(child.output), imported);
});

for (const [kind, other] of Object.entries(COPIES)) {
  test(`instanceof sees through the ${kind} copy`, async () => {
    const classes = Object.entries({ ...own, ...ownTasks, ...(await import("mortarmq/testing")) }).filter(([name]) =>
      /^[A-Z]/.test(name),
    );
    for (const [name, type] of classes) {
      assert.notEqual(other[name], type);
      const subclass = class extends type {};
      const instance = Object.create(other[name].prototype);

      for (const [baseName, base] of classes) {
        const expected = type === base || Object.prototype.isPrototypeOf.call(base, type);
        assert.equal(instance instanceof base, expected, `${name} instanceof ${baseName}`);
      }
      assert(Object.create(subclass.prototype) instanceof subclass, name);
      assert(!(instance instanceof subclass), name);
      for (const stranger of [null, name, Object.assign(new Error(), { name })]) assert(!(stranger instanceof type));
    }
  });

  test(`a job obeys the errors and the Publish of the ${kind} copy`, async () => {
    const { app } = newApp();
    const target = await newTopic();
    const outcomes = [
      () => Promise.reject(new other.Reject("no")),
      () => Promise.reject(new other.Postpone({ delayMs: 3_600_000 })),
      () => Promise.reject(new other.Retry("later", { delayMs: 3_600_000 })),
      () => new other.Publish(target, [{ value: 1 }]),
      () => other.Reject,
    ];
    const task = app.task(newName(), { backoffMs: 600_000 }, (index) => outcomes[index]());
    const jobs = await Promise.all(outcomes.map((_, index) => task.enqueue(index)));

    await app.drain({ raiseErrors: false });
    const statuses = await Promise.all(jobs.map((job) => job.status()));
    assert.deepEqual(
      statuses.map(({ state, attempts, due_in_ms }) => `${state} ${attempts} ${due_in_ms > 3_000_000}`),
      ["dead 1 false", "scheduled 0 true", "scheduled 1 true", "acked 1 false", "scheduled 1 false"],
    );
    assert.deepEqual(await counters(target), { depth: 1 });
  });

  test(`the ${kind} copy knows the current job`, async (t) => {
    const { app } = newApp();
    const name = newName();
    app.task(name, (n) => n + 1);
    const child = new other.App(broker.url).task(name, () => {});
    const later = new other.App(broker.url).task(newName(), () => {});
    const parent = app.task(newName(), { maxAttempts: 1 }, async () => {
      await later.followUp("next");
      // The worker has one slot, which this wait must give up.
      return (await child.enqueue(1)).result();
    });

    await work(t, app);
    assert.equal(await (await parent.enqueue()).result({ timeoutMs: 30_000 }), 2);
    assert.deepEqual(await later.enqueued(), ["next"]);
  });

  test(`an App and a Worker take a Client of the ${kind} copy, which inherits the trace`, async (t) => {
    const foreign = new other.Client({ urls: broker.url, token: "" });
    const app = new ownTasks.App(foreign, { logger: newLogger() });
    const job = await app.task(newName(), () => "done").enqueue();
    await app.drain({ raiseErrors: false });
    assert.equal(await job.result(), "done");

    const [source, target] = [await newTopic(), await newTopic()];
    const headers = { traceparent: `00-${"1".repeat(32)}-${"2".repeat(16)}-01` };
    await client.publish(source, 1, { headers });
    await drain(t, source, () => foreign.publish(target, 2), { client: foreign });
    const seen = [];
    await drain(t, target, (message) => seen.push(message.headers));
    assert.deepEqual(seen, [headers]);
  });

  test(`idempotent of the ${kind} copy reports an outage, which costs no attempt`, async (t) => {
    const { app } = newApp();
    const pool = { connect: () => Promise.reject(runInNewContext('new Error("the database is down")')) };
    const task = app.task(
      newName(),
      { maxAttempts: 1 },
      other.idempotent(pool, { scope: "test", key: () => 1 }, assert.fail),
    );
    const job = await task.enqueue();

    const { log, stop } = await work(t, app);
    await until(() => log.some((line) => line.includes("the database is down")));
    await stop();
    assert.notEqual((await job.status()).state_name, "dead");
  });

  test(`the test broker of the ${kind} copy redirects every App`, async (t) => {
    const [url, name] = [await downUrl(t), newName()];
    const testBroker = await other.Broker.start();
    t.after(() => testBroker.stop());

    for (const [{ App }, { Client }] of [
      [ownTasks, other],
      [other, own],
    ]) {
      await new App(new Client(url)).task(name, () => {}).enqueue();
    }
    assert.equal((await testBroker.client().getGroup(name)).depth, 2);
  });
}

for (const [file, header] of Object.entries({
  "tasks.mjs": 'import { App, Reject } from "mortarmq/tasks"; export const app = new App();',
  "tasks.cjs": 'const { App, Reject } = require("mortarmq/tasks"); const app = new App(); module.exports = app;',
})) {
  test(`the command serves ${file} of another copy`, async (t) => {
    const name = newName();
    const source = `${header}
      app.task("${name}", (isGood) => isGood || Promise.reject(new Reject("no")));
      app.onDead(({ id }) => console.log("handled", id));`;
    const directory = project(t, { [file]: source });
    const worker = startNode(t, directory, COMMAND, file);

    const task = newApp().app.task(name, () => {});
    assert.equal(await (await task.enqueue(true)).result({ timeoutMs: 60_000 }), true);
    const { id } = await task.enqueue(false);
    await until(() => worker.output.includes(`handled ${id}`));
    worker.child.kill("SIGTERM");
    assert.equal(await worker.exited, 0, worker.output);

    // The command prints an error of the broker without a stack.
    const refused = project(t, { [file]: `${header} app.task("no name", () => {});` });
    const failed = startNode(t, refused, COMMAND, file);
    assert.equal(await failed.exited, 1);
    assert.match(failed.output, /^mortarmq-worker: cannot declare the task no name: [^\n]*\n$/);
  });
}

test("an App refuses a Client that it does not know", () => {
  class Client {
    publish() {}
  }
  assert.throws(() => new ownTasks.App(new Client()), /needs a Client of this release/);
});

test("values of another realm, as in Jest, keep their meaning", async (t) => {
  const [bytes, promise, invalid, runAt] = runInNewContext(
    "[Uint8Array.of(104, 105).buffer, Promise.resolve(), new Date(NaN), new Date(Date.now() + 3_600_000)]",
  );
  const topic = await newTopic();
  await client.publish(topic, bytes);
  await assert.rejects(client.publish(topic, promise), /needs a value/);
  await assert.rejects(client.publish(topic, { invalid }), /Invalid Date/);
  const seen = [];
  await drain(t, topic, (message) => seen.push(message.text()));
  assert.deepEqual(seen, ["hi"]);

  const task = newApp().app.task(newName(), () => {});
  assert.equal((await (await task.enqueue(1, { runAt })).status()).state_name, "delayed");
});
