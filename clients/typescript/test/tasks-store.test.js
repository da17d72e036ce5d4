// An app with a store, on each path that a value takes.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { join, relative } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App, directoryStore, Reject } from "mortarmq/tasks";
import { withSignals } from "mortarmq/testing";

import { application } from "./support-command.js";
import { gate, newLogger, newName, proxied, savedBy, work, writeFiles } from "./support-tasks.js";
import { broker, client, until } from "./support.js";

const MIB = 2 ** 20;
const HOUR_MS = 3_600_000;
const SOON = { timeoutMs: 30_000 };
const sha256 = (text) => createHash("sha256").update(text).digest("hex");

/** An app with a store in memory. `before` precedes each call of that, and can delay it or fail. */
function newApp({ own = client, before = () => {}, ...options } = {}) {
  const values = new Map();
  const store = {
    put: async (path, bytes) => void values.set(path, (await before("put", path), bytes)),
    get: async (path) => (await before("get", path), values.get(path)),
    erase: async (prefix) => values.keys().forEach((path) => path.startsWith(prefix) && values.delete(path)),
  };
  const logger = newLogger();
  return {
    app: new App(own, { name: newName(), store, inlineBytes: 0, logger, ...options }),
    store,
    values,
    log: logger.lines,
  };
}

test("with inlineBytes 0, every value arrives and none reaches the broker", async (t) => {
  const bodies = [];
  const own = await proxied(t, (_url, _text, _response, body) => bodies.push(body));
  const { app } = newApp({ own });
  const seen = [];
  app.use((job, next) => (seen.push(job.input), next()));

  const child = app.task("child", (input) => `${input} result`);
  const unstorable = app.task("unstorable", () => ({ secret: 1n }));
  const last = app.task("last", (input) => Promise.reject(new Reject(input)));
  last.onDead((job) => void seen.push([job.input, job.error]));
  const parent = app.task("parent", async (input, { step }) => {
    const values = [input, await step.run("run", () => "secret step")];
    await step.run("fails", () => Promise.reject(new RangeError("secret error"))).catch((it) => values.push(`${it}`));
    values.push(
      await step.loop("loop", "secret 1", (state) =>
        step.sleep("nap", HOUR_MS).then(() => (state === "secret 1" ? "secret 2" : step.done(state))),
      ),
    );
    values.push(await step.wait("one", await step.start("start", child, "secret input")));
    const many = await step.wait("many", await step.map("map", child, Array(40).fill("secret item"), { key: "other" }));
    values.push(many[39], await step.waitForSignal("wait", "go"));
    await step.save("cursor", "secret cursor");
    await step.sleep("nap", HOUR_MS);
    await last.followUp("secret follow-up", { key: "k" });
    return [...values, await step.load("cursor")];
  });

  const job = await parent.enqueue("secret argument", { key: "k" });
  assert.deepEqual(await parent.enqueued(), ["secret argument"]);
  await unstorable.enqueue();
  await app.job(job.id).signal("go", "secret signal");
  assert.deepEqual(await job.signal("go", "secret other"), { accepted: false, value: "secret signal" });
  await app.drain({ skipDelays: true, raiseErrors: false });

  const expected = [
    "secret argument",
    "secret step",
    "RangeError: secret error",
    "secret 2",
    "secret input result",
    "secret item result",
    "secret signal",
    "secret cursor",
  ];
  assert.deepEqual([await job.result(SOON), (await job.status()).result], [expected, expected]);
  assert.deepEqual(seen.slice(-3), ["secret argument", "secret follow-up", ["secret follow-up", "Reject"]]);
  assert.doesNotMatch(bodies.join(), /secret|c2VjcmV0|NlY3Jld|zZWNyZX/);
  const { run, fails } = await savedBy(job);
  assert.deepEqual(run, { $stored: `${app.name}/${sha256("k")}/${sha256('"secret step"')}`, bytes: 13 });
  assert.deepEqual([Object.keys(fails), fails.type], [["$step", "type", "details"], "RangeError"]);
});

test("with inlineBytes 0, the broker does not get the error of a crash", async (t) => {
  const prelude = 'import { directoryStore } from "mortarmq/tasks";';
  const { task, start } = application(t, {
    prelude,
    app: 'new App({ store: directoryStore("store"), inlineBytes: 0 })',
  });
  const worker = start();
  const job = await task.enqueue("forgetAndHold");
  await assert.rejects(job.result({ timeoutMs: 30_000 }), /is dead: WorkerLostError$/);
  await until(() => /WorkerLostError: .*forgotten/.test(worker.output));
});

test("only a value above inlineBytes is stored, and only its reference counts toward a limit", async () => {
  const { app, values } = newApp({ inlineBytes: undefined });
  const echo = app.task("echo", (text) => text);
  const task = app.task("task", async (length, { step }) => {
    const text = await step.run("make", () => "x".repeat(length));
    return step.wait("echo", await step.start("start", echo, text));
  });

  for (const [length, stored] of [
    [65_534, 0],
    [65_535, 1],
    [65 * MIB, 2],
  ]) {
    const job = await task.enqueue(length);
    await app.drain();
    assert.deepEqual([(await job.result(SOON)).length, values.size], [length, stored]);
  }
});

test("a direct call has the limits of the store, and does not use it", async () => {
  const { app } = newApp({ before: assert.fail });
  const child = app.task("child", (text) => ({ $stored: text }));
  const task = app.task("task", async (_input, { step }) => {
    await step.save("cursor", await step.waitForSignal("wait", "go"));
    return step.wait("child", await step.start("start", child, await step.load("cursor")));
  });
  assert.equal((await withSignals({ go: "x".repeat(2 * MIB) }, task)).$stored.length, 2 * MIB);
});

for (const [subject, options] of Object.entries({
  "without a store": { store: undefined, inlineBytes: undefined },
  "beside a store": { inlineBytes: 65_536 },
  "in a store": {},
})) {
  test(`an object that looks like a reference stays the same ${subject}`, async () => {
    const { app } = newApp(options);
    const child = app.task("child", (input) => input);
    const task = app.task("task", async (input, { step }) => {
      const values = [await step.run("run", () => input), await step.waitForSignal("wait", "go")];
      values.push(await step.wait("child", await step.start("start", child, input)));
      values.push(await step.loop("loop", input, (state) => step.done(state)));
      await step.sleep("nap", HOUR_MS);
      return { ...input, values };
    });

    for (const input of [
      { $stored: "_/_/a", bytes: 1 },
      { $stored: null, value: 1, $step: "sleep" },
    ]) {
      const job = await task.enqueue(input);
      await job.signal("go", input);
      assert.deepEqual([await task.enqueued(), (await job.signal("go", 1)).value], [[input], input]);
      await app.drain({ skipDelays: true });
      assert.deepEqual(await job.result(SOON), { ...input, values: Array(4).fill(input) });
    }
  });
}

test("a store does not change the key of a unique job", async () => {
  const { app } = newApp();
  const [stored, plain] = [app, new App(client, { name: app.name })].map((it) =>
    it.task("task", { unique: true }, () => {}),
  );
  await stored.enqueue({ a: 1 });
  await plain.enqueue({ a: 1 });
  assert.equal(await app.drain(), 1);
});

test("an outage of the store costs no attempt and repeats nothing", async (t) => {
  let calls = 0;
  const before = () => (calls++ % 2 === 1 ? Promise.reject(new Error("down")) : undefined);
  const { app, log } = newApp({ own: broker.client({ timeoutMs: 10_000 }), before });
  const effects = [];
  const child = app.task("child", { maxAttempts: 1 }, (input) => (effects.push(input), input));
  const task = app.task("task", { maxAttempts: 1 }, async (input, { step }) => {
    const value = await step.run("run", () => (effects.push("run"), input));
    const result = await step.wait("wait", await step.start("start", child, `${value} child`));
    await child.followUp("follow-up");
    return result;
  });

  const job = await task.enqueue("input");
  await assert.rejects(task.enqueue("refused"), { name: "UnavailableError", cause: new Error("down") });
  calls = 1;
  await work(t, app);
  await until(() => effects.length === 3);
  calls = NaN;
  assert.deepEqual([await job.result(SOON), effects], ["input child", ["run", "input child", "follow-up"]]);
  assert.deepEqual([(await task.enqueued()).length, log], [0, []]);
});

test("a store that hangs does not keep a job from stopping", async (t) => {
  const reading = gate();
  const { app } = newApp({ before: (method) => method === "get" && new Promise(reading.open) });
  const job = await app.task("task", () => {}).enqueue("input");
  const { stop, log } = await work(t, app);
  await reading;
  await stop();
  assert.equal((await job.status()).state_name, "pending", log.join());
});

test("a concurrent step's value is in the store before the broker has its reference", async (t) => {
  const missing = [];
  const own = await proxied(t, (_url, _text, _response, body) => {
    for (const [, path] of body.matchAll(/"\$stored":"([^"]+)"/g)) if (!values.has(path)) missing.push(path);
  });
  const { app, values } = newApp({ own, before: (method) => method === "put" && sleep(100) });
  const task = app.task("task", (_input, { step }) =>
    Promise.all([0, 1, 2, 3].map((index) => step.run(`${index}`, () => sleep(40 * index, index || null)))),
  );
  const job = await task.enqueue();
  await app.drain();
  assert.deepEqual([await job.result(SOON), missing], [[null, 1, 2, 3], []]);
});

test("a resume reads its values concurrently, and each once", async () => {
  const [reads, open] = [[], { now: 0, most: 0 }];
  const before = async (method, path) => {
    if (method !== "get") return;
    reads.push(path);
    open.most = Math.max(open.most, ++open.now);
    await sleep(20);
    open.now--;
  };
  const { app } = newApp({ before });
  const task = app.task("task", async (_input, { step }) => {
    let sum = 0;
    for (let index = 0; index < 60; index++) sum += await step.run(`step ${index}`, () => index);
    await step.sleep("nap", HOUR_MS);
    return sum;
  });
  const job = await task.enqueue(null);
  await app.drain({ skipDelays: true });

  assert.deepEqual([reads.length, new Set(reads).size, await job.result(SOON)], [60, 60, 1770]);
  assert(open.most >= 8 && open.most <= 32, `${open.most} reads at once`);
});

test("after an erasure, no value of that key can be read", async () => {
  const { app } = newApp();
  const task = app.task("task", (input) => input);
  const deaths = [];
  task.onDead((job) => void deaths.push(job.inputError));
  const waiter = app.task("waiter", async (id, { step }) => {
    const [error] = await step.wait("wait", [app.job(id)], { returnExceptions: true });
    await step.sleep("nap", HOUR_MS);
    return error.name;
  });
  const [done, other] = [await task.enqueue(1, { key: "42" }), await task.enqueue(1, { key: "43" })];
  await app.drain();
  const pending = await task.enqueue(2, { key: "42" });

  for (const key of ["", undefined, 42]) await assert.rejects(app.store.erase({ key }), TypeError);
  await app.store.erase({ key: "42" });
  await assert.rejects(done.result(), { name: "ResultUnavailableError", message: /is unavailable: .* is missing/ });
  assert.equal(await other.result(), 1);
  assert.match((await Array.fromAsync(task.listJobs()))[0].inputError, /is missing/);

  const waiting = await waiter.enqueue(done.id);
  await app.drain({ raiseErrors: false, skipDelays: true });
  assert.deepEqual(
    [(await pending.status()).cause, await waiting.result(SOON)],
    ["rejected", "ResultUnavailableError"],
  );
  assert.match(deaths.join(), /is missing/);
});

test("a value that is corrupt or belongs to another key or app is refused", async () => {
  const { app, values } = newApp();
  const task = app.task("task", (input) => input);
  await task.enqueue("mine", { key: "a" });
  await app.drain();
  const [path] = values.keys();

  for (const $stored of [path, `${app.name}/${sha256("b")}/../${path}`, 7]) {
    await client.publish(task.name, { $stored, bytes: 6 }, { key: "b" });
    await assert.rejects(app.drain(), { name: "Reject", message: /is outside of/ });
  }
  const done = await task.enqueue("mine", { key: "a" });
  await app.drain();
  await assert.rejects(newApp().app.job(done.id).result(), {
    name: "ResultUnavailableError",
    message: /is outside of/,
  });

  await task.enqueue("mine", { key: "a" });
  values.set(path, Buffer.from('"evil"'));
  await assert.rejects(app.drain(), { name: "Reject", message: /is corrupt/ });
});

test("a stored signal goes only to a job of the sender's app", async () => {
  const [{ app }, unnamed] = [newApp(), newApp({ name: null }).app];
  const named = await app.task("task", () => {}).enqueue();
  const dotted = await unnamed.task(`${newName()}.task`, () => {}).enqueue();

  for (const [sender, { id }] of [
    [newApp(), named],
    [newApp({ name: null }), named],
    [newApp(), dotted],
  ]) {
    await assert.rejects(sender.app.job(id).signal("go", 1), /belongs to another app/);
    assert.equal(sender.values.size, 0);
  }
  const answers = [await newApp({ name: app.name }).app.job(named.id).signal("go", 1), await dotted.signal("go", 1)];
  assert.deepEqual(answers, Array(2).fill({ accepted: true, value: 1 }));
});

test("with inlineBytes 0, the broker refuses a signal from a sender without the store", async () => {
  const { app, store } = newApp();
  const task = app.task("review", (_input, { step }) => step.waitForSignal("wait", "go"));
  const job = await task.enqueue();
  const careless = new App(client, { name: app.name }).job(job.id);
  const refusal = { name: "InvalidRequestError", code: "TOO_LARGE", remedy: /the `name` and the `store`/ };

  await assert.rejects(careless.signal("go", "secret"), refusal, "the producer has created the topic");
  await client.updateTopic(task.name, { inline_bytes: null });
  await app.drain();
  await assert.rejects(careless.signal("go", "secret"), refusal, "the worker has declared it");

  assert.equal((await careless.signal("empty")).accepted, true);
  // This sender has the store, but the default inlineBytes.
  await new App(client, { name: app.name, store }).job(job.id).signal("go", "stored");
  await app.drain();
  assert.equal(await job.result(), "stored");
});

test("a signal after the job's end stores nothing", async () => {
  const { app, values } = newApp();
  const task = app.task("task", () => {});
  for (const end of [() => app.drain(), (job) => job.cancel()]) {
    const job = await task.enqueue(undefined, { key: "42" });
    await job.signal("early", "secret");
    await end(job);
    await app.store.erase({ key: "42" });

    assert.equal((await job.signal("early", "secret")).accepted, true);
    await assert.rejects(job.signal("late", "secret"), { name: "JobConflictError" });
    assert.equal(values.size, 0);
  }
});

test("a worker without the store fails the attempt, and one with it goes on", async () => {
  const { app } = newApp();
  const job = await app.task("task", (input) => input).enqueue("input");
  const lacking = new App(client, { name: app.name, logger: newLogger() });
  lacking.task("task", assert.fail);

  await assert.rejects(lacking.drain(), { name: "Error", message: /needs a store, and this app has none/ });
  await app.drain({ skipDelays: true });
  assert.equal(await job.result(SOON), "input");
  await assert.rejects(lacking.job(job.id).result(), { name: "ResultUnavailableError", message: /needs a store/ });
});

test("a topic with a schema takes no stored input", async () => {
  const { app, values } = newApp();
  const task = app.task("task", () => {});
  await client.createTopic(task.name, { preset: "jobs", schema: { type: "object" } });
  for (const enqueuing of [task.enqueue({}), task.enqueueMany([{}])]) {
    await assert.rejects(enqueuing, { name: "ConflictError", message: /has a schema/ });
  }
  assert.equal(values.size, 0);
});

test("an outbox row has the reference", async () => {
  const { app, values } = newApp();
  const parameters = [];
  const connection = { query: async (_text, given) => (parameters.push(given), { rows: [{}], rowCount: 1 }) };
  await app.task("task", () => {}).enqueue("secret", { connection, key: "k" });
  const path = `${app.name}/${sha256("k")}/${sha256('"secret"')}`;
  assert.deepEqual(
    [String(parameters).includes(path), /secret/.test(parameters), values.has(path)],
    [true, false, true],
  );
});

test("the options of a store are checked", async () => {
  const store = directoryStore("unused");
  assert.throws(() => new App({ inlineBytes: 0 }), /inlineBytes needs a store/);
  assert.throws(() => new App({ store: "directory" }), /must have the methods/);
  for (const inlineBytes of [-1, MIB + 1, "1"]) assert.throws(() => new App({ store, inlineBytes }), RangeError);
  await assert.rejects(new App().store.erase({ key: "a" }), /has no store/);
});

test("a directory store keeps whole files inside its directory", async (t) => {
  const root = join(writeFiles(t, { outside: "kept" }), "new/store");
  const store = directoryStore(root);
  const files = () =>
    readdirSync(root, { recursive: true, withFileTypes: true }).flatMap((it) =>
      it.isFile() ? relative(root, join(it.parentPath, it.name)) : [],
    );
  const absent = /mount its volume, or create it if nothing was ever stored/;
  await assert.rejects(store.erase("app/a/"), absent);
  await assert.rejects(store.get("app/a/1"), absent);

  const bytes = Buffer.alloc(8 * MIB, 1);
  await store.put("app/a/1", bytes);
  await store.erase("other/a/");
  let isPut = false;
  const putting = Promise.all(["app/a/1", "app/a/1", "app/ab/1"].map((path) => store.put(path, bytes))).then(
    () => (isPut = true),
  );
  while (!isPut) assert.equal((await store.get("app/a/1")).length, bytes.length);
  await putting;

  await store.erase("app/a/");
  assert.equal(await store.get("app/a/1"), undefined);
  assert.deepEqual(files(), ["app/ab/1"]);
  for (const path of ["", "/", "../../outside", "app/../"]) await assert.rejects(store.erase(path), RangeError);
  assert.equal(readFileSync(join(root, "../../outside"), "utf8"), "kept");
});

/** Makes a resume read each value only when it needs it. */
const outgrowPreload = (step) => Promise.all(Array.from({ length: 1001 }, (_, at) => step.run(`${at}`, () => {})));

test("a slow store does not change the winner of a race against a timer", async () => {
  let delayMs = 0;
  const { app } = newApp({ inlineBytes: 500, before: () => sleep(delayMs) });
  const winners = [];
  const task = app.task("task", async (_input, { step }) => {
    await outgrowPreload(step);
    const decided = gate();
    const slow = step.run("slow", () => decided.then(() => "slow"));
    await step.run("large", () => "x".repeat(1000));
    winners.push(await Promise.race([slow, sleep(50, "timer")]));
    await step.run("next", decided.open);
    await slow;
    await step.sleep("nap", HOUR_MS);
  });
  await task.enqueue();
  await app.drain();
  delayMs = 2500;
  await app.drain({ skipDelays: true });
  assert.deepEqual(winners, ["timer", "timer"]);
});

test("a slow load of a cursor does not change the winner of a race against a timer", async () => {
  let delayMs = 0;
  const { app } = newApp({ inlineBytes: 500, before: () => sleep(delayMs) });
  const winners = [];
  const task = app.task("task", async (_input, { step }) => {
    await outgrowPreload(step);
    const decided = gate();
    const slow = step.run("slow", () => decided.then(() => "slow"));
    await step.load("cursor");
    winners.push(await Promise.race([slow, sleep(50, "timer")]));
    await step.run("next", decided.open);
    await slow;
    await step.save("cursor", "x".repeat(1000));
    await step.sleep("nap", HOUR_MS);
  });
  await task.enqueue();
  await app.drain();
  delayMs = 2500;
  await app.drain({ skipDelays: true });
  assert.deepEqual(winners, ["timer", "timer"]);
});

test("a slow store does not let a timer beat a saved step", async () => {
  let delayMs = 0;
  const { app } = newApp({ inlineBytes: 500, before: () => sleep(delayMs) });
  const lengths = [];
  const task = app.task("task", async (_input, { step }) => {
    for (const name of "ab") {
      // Only the resume has a short timer, because the first run waits for its saves.
      const timer = sleep(delayMs ? 1000 : HOUR_MS, "", { ref: false });
      lengths.push((await Promise.race([step.run(name, () => "x".repeat(1000)), timer])).length);
    }
    await step.sleep("nap", HOUR_MS);
  });
  await task.enqueue();
  await app.drain();
  delayMs = 1500;
  await app.drain({ skipDelays: true });
  assert.deepEqual(lengths, [1000, 1000, 1000, 1000]);
});
