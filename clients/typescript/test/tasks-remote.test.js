// Tasks whose functions are in another program.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";

import { App, directoryStore } from "mortarmq/tasks";
import { z } from "zod";

import { gate, newApp, newName, proxied, work, writeFiles } from "./support-tasks.js";
import { broker, client, until } from "./support.js";

/** Two programs of one app. */
function newFleet(workerOptions, webOptions) {
  const name = newName();
  return { worker: newApp({ name, ...workerOptions }).app, web: newApp({ name, ...webOptions }).app };
}

/** Returns a function that makes every reading of a topic too old. */
function ageReadings(t) {
  const now = performance.now.bind(performance);
  let offsetMs = 0;
  t.mock.method(performance, "now", () => now() + offsetMs);
  return () => (offsetMs += 10_000);
}

async function messageOf(task, { id }) {
  for (const state of ["pending", "delayed"]) {
    for await (const job of task.listJobs(state)) if (job.id === id) return job.view.message;
  }
}

test("jobs from before the first worker all run, and fix none of its options", async () => {
  const { worker, web } = newFleet();
  const double = web.remote("double");
  const jobs = [await double.enqueue(1), ...(await double.enqueueMany([1, 2], { key: "same" }))];
  for (const options of [{ priority: 1 }, { uniqueKey: "a" }]) {
    await assert.rejects(double.enqueue(1, options), /no worker has declared the task yet/);
  }

  worker.task("double", { unique: true, maxPriority: 2 }, (number) => number * 2);
  assert.equal(await worker.drain(), 3);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), [2, 2, 4]);
  assert.equal((await messageOf(double, await double.enqueue(1, { priority: 2 }))).priority, 2);
});

test("a remote job equals that of the task itself", async () => {
  const { worker, web } = newFleet();
  const cases = { unique: { unique: true }, debounced: { debounceMs: 3_600_000 }, ordered: { ordered: true } };
  const tasks = Object.entries(cases).map(([name, it]) => [worker.task(name, it, () => {}), web.remote(name), it]);
  await worker.drain();

  for (const [own, remote, { ordered }] of tasks) {
    const options = { tags: ["a"], ...(ordered && { key: "k" }) };
    const jobs = [];
    for (const task of [own, remote]) {
      const job = await task.enqueue({ a: 1 }, options);
      const { key, headers, payload } = await messageOf(task, job);
      jobs.push({ key, headers, payload, state: (await job.status()).state_name });
    }
    assert.deepEqual(jobs[1], jobs[0]);
    await assert.rejects(remote.enqueue(1, ordered ? {} : { key: "k" }), ordered ? /needs a key/ : /takes no key/);
  }
});

test("a key has the defaults that the workers have declared", async () => {
  const ocr = newFleet().web.remote("ocr");
  const defaults = { lang: createHash("sha256").update('"en"').digest("hex").slice(0, 32) };
  const tasks = [{ topic: ocr.name, settings: { fair: true }, terms: { unique: true, defaults } }];
  const body = JSON.stringify({ worker: "python", phase: "start", tasks, create_topics: true });
  const headers = { "content-type": "application/json", "x-narad-client": "test" };
  const response = await fetch(`${broker.url}/v1/declarations`, { method: "POST", headers, body });
  assert(response.ok, await response.text());

  const keys = [];
  for (const lang of [undefined, "en", "de"]) keys.push((await messageOf(ocr, await ocr.enqueue({ a: 1, lang }))).key);
  assert.equal(keys[1], keys[0]);
  assert.notEqual(keys[2], keys[0]);
});

test("the topic is read again after 10 s, and an outage keeps the last reading", async (t) => {
  const { worker } = newFleet();
  let lookups = 0;
  let isDown = false;
  const refuse = (response) => {
    if (response.req.method !== "GET" || !response.req.url.endsWith(".sync")) return false;
    lookups++;
    return isDown && response.destroy();
  };
  const sync = new App(await proxied(t, () => {}, { refuse }), { name: worker.name }).remote("sync");
  const isUnique = async () => (await messageOf(sync, await sync.enqueue(1))).key !== undefined;
  const age = ageReadings(t);

  await Promise.all([sync.enqueue(1), sync.enqueue(2)]);
  assert.equal(lookups, 1);
  worker.task("sync", { unique: true }, () => {});
  await worker.drain();
  // A stalled machine can make a lookup time out.
  await until(() => (age(), isUnique()));

  [lookups, isDown] = [0, true];
  age();
  assert(await isUnique());
  assert(lookups > 0);
});

test("children and follow-ups go to the other worker, and outlast an outage of their lookup", async (t) => {
  const { worker } = newFleet();
  const keys = [];
  const followed = gate();
  worker.task("day", { unique: true }, (day) => `2027-01-0${day}`);
  worker.task("last", (input) => followed.open(input));
  await work(t, worker);

  const failing = new Set(["day", "last"]);
  // A request fails at once with this response of a proxy, which a job takes for an outage.
  const refuse = (response) => failing.has(response.req.url.split(".").at(-1)) && response.writeHead(404).end();
  const own = await proxied(t, (url, _text, _response, body) => url.includes("/start") && keys.push(body), { refuse });
  const web = new App(own, { name: worker.name });
  const day = web.remote("day", { result: z.coerce.date() });
  const last = web.remote("last");
  const parent = web.task("parent", { maxAttempts: 1 }, async (_input, { step }) => {
    const dates = await step.wait("dates", await step.map("days", day, [1, 2]));
    await last.followUp(dates.map((date) => date.getUTCDate()));
  });
  const { log } = await work(t, web);

  const job = await parent.enqueue(undefined, { key: "tenant" });
  for (const name of failing) {
    await until(() => log.some((line) => line.includes(`look up ${web.name}.${name}`)));
    failing.delete(name);
  }
  await job.result();
  assert.deepEqual(await followed, [1, 2]);
  assert.doesNotMatch(keys.join(), /tenant/, "a unique child inherits no key");
});

test("no worker serves or declares a remote task, and nothing calls it", async (t) => {
  const declarations = [];
  const own = await proxied(t, (url, _text, _response, body) => url.includes("declar") && declarations.push(body));
  const app = new App(own, { name: newName() });
  const ocr = app.remote("ocr");
  const parent = app.task("parent", (_input, { step }) => step.start("start", ocr).then(() => {}));
  const job = await ocr.enqueue(1);

  assert.equal(await app.drain(), 0);
  assert.match(declarations.join(), /parent/);
  assert.doesNotMatch(declarations.join(), /ocr/);
  assert.deepEqual(await Array.fromAsync(app.jobs({ task: ocr }), ({ id, input }) => [id, input]), [[job.id, 1]]);

  await assert.rejects(app.drain({ tasks: ["ocr"] }), /is a remote task/);
  await assert.rejects(parent(), /is a remote task/);
  assert.throws(() => ocr(), /is a remote task/);
  assert.throws(() => ocr.onDead(() => {}), /is a remote task/);
  assert.throws(() => app.remote("other", { unique: true }), /whose workers declare all others/);
  assert.throws(() => app.remote("other", {}, () => {}), /it has no function/);
  assert.throws(() => app.remote("parent"), /already has a task/);
  assert.throws(() => app.task("ocr", () => {}), /already has a task/);
});

test("the worker gets the output of the schema, and a result must pass its own", async () => {
  const { worker, web } = newFleet();
  const schema = z.object({ page: z.int(), lang: z.string().default("en") });
  const echo = web.remote("echo", { schema, result: z.strictObject({ page: z.literal(1), lang: z.string() }) });
  worker.task("echo", (input) => input);
  const parent = web.task("parent", async (_input, { step }) => {
    const jobs = await step.map("start", echo, [{ page: 2 }]);
    return (await step.wait("wait", jobs, { returnExceptions: true }))[0].name;
  });

  const jobs = [...(await echo.enqueueMany([{ page: 1, isAdmin: true }, { page: 2 }])), await parent.enqueue()];
  for (const app of [web, worker, web]) await app.drain();
  assert.deepEqual(await jobs[0].result(), { page: 1, lang: "en" });
  await assert.rejects(jobs[1].result(), { name: "ResultUnavailableError", message: /result\.page/ });
  assert.equal(await jobs[2].result(), "ResultUnavailableError");

  await assert.rejects(echo.enqueue({ page: "1" }), { name: "InvalidInputError" });
  const split = web.remote("split", { schema: z.string().transform((text) => text.split(",")) });
  await assert.rejects(split.enqueue("a,b"), /must accept its own output/);
});

test("Python's marks of unset fields reach no function and no caller", async (t) => {
  const marked = { users: [{ age: 0, mortarmq_unset: ["age"] }] };
  const plain = { users: [{ age: 0 }] };
  for (const options of [{}, { store: directoryStore(writeFiles(t, {})), inlineBytes: 0 }]) {
    const { app } = newApp({ name: newName(), ...options });
    const child = app.task("child", () => marked);
    const seen = [];
    const parent = app.task("parent", async (input, { step }) => {
      const result = await step.wait("wait", await step.start("start", child));
      seen.push(input, result, await step.waitForSignal("signal", "go"));
      return marked;
    });

    const job = await parent.enqueue(marked);
    await job.signal("go", marked);
    const listed = await parent.enqueued();
    await app.drain();
    assert.deepEqual([...seen, ...listed, await job.result()], Array(5).fill(plain));
  }
});

test("a topic has the inlineBytes of the remote task that creates it", async (t) => {
  const { app } = newApp({ name: newName(), store: directoryStore(writeFiles(t, {})), inlineBytes: 0 });
  const { id } = await app.remote("ask").enqueue(1);
  await assert.rejects(new App(client, { name: app.name }).job(id).signal("go", "secret"), { code: "TOO_LARGE" });
});

test("the workers' inlineBytes decides which inputs need the store", async (t) => {
  const store = directoryStore(writeFiles(t, {}));
  const { worker, web } = newFleet({ store, inlineBytes: 0 }, { store });
  worker.task("echo", (input) => input);
  await worker.drain();

  const echo = web.remote("echo");
  const job = await echo.enqueue("secret");
  assert("$stored" in (await messageOf(echo, job)).payload);
  await worker.drain();
  assert.equal(await job.result(), "secret");

  const withoutStore = new App(client, { name: web.name }).remote("echo");
  const withoutName = new App(client, { name: null, store }).remote(echo.name);
  for (const task of [withoutStore, withoutName]) {
    await assert.rejects(task.enqueue("secret"), { code: "TOO_LARGE", message: /needs the store/ });
  }

  const plain = web.remote("plain");
  const large = "a".repeat(100_000);
  assert.equal((await messageOf(plain, await plain.enqueue(large))).payload, large, "its worker may have no store");
  const strict = new App(client, { name: web.name, store, inlineBytes: 0 }).remote("plain");
  assert("$stored" in (await messageOf(strict, await strict.enqueue("secret"))).payload);
});
