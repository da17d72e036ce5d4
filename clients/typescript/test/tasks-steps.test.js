// Steps in direct calls, in a drain and in a worker inside the program. tests/clients/workers covers the command.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { Client } from "mortarmq";
import { App, JobFailedError, Reject } from "mortarmq/tasks";

import { LeasedJob } from "../dist/tasks/steps/leased.js";
import { SavedValues } from "../dist/tasks/steps/saved/index.js";
import { fail, gate, NEEDS_TEMPORAL, newApp, newLogger, newName, proxied, savedBy, work } from "./support-tasks.js";
import { broker, client, downUrl, serve, until } from "./support.js";

const HOUR_MS = 3_600_000;
const STRICT = { raiseErrors: true };

/** Calls a function of `step` as a task, without a broker. */
async function callDirectly(t, handler) {
  const app = new App(await downUrl(t));
  return app.task("direct", (_input, { step }) => handler(step, app))();
}

test("a step and a task can return `Promise.all` of functions that return nothing", async () => {
  const { app } = newApp();
  const sendAll = () => Promise.all(["a", "b"].map(async () => {}));
  const task = app.task(newName(), async (_input, { step }) => [await step.run("send", sendAll), await sendAll()]);
  const job = await task.enqueue();
  await app.drain(STRICT);
  assert.deepEqual(await job.result(), Array(2).fill([null, null]));
});

test("a direct call runs steps and children at once, and does not sleep", async (t) => {
  const app = new App(await downUrl(t)).use((_job, next) => next({ factor: 0 }));
  const scale = app.task("scale", (n, { factor }) => (n > 0 ? n * factor : fail()));
  const parent = app.task("parent", async (_input, { step }) => {
    const inputs = await step.run("list", () => [1, 2]);
    await step.sleep("nap", HOUR_MS);
    const count = (n) => step.sleep("nap", HOUR_MS).then(() => (n < 7 ? n + 1 : step.done(n)));
    await step.save("cursor", await step.loop("count", 0, count));
    step.progress(1);

    const broken = await step.start("broken", scale, 0);
    await assert.rejects(broken.result(), JobFailedError);
    await assert.rejects(broken.cancel(), /child of a direct call/);
    await assert.rejects(step.wait("failed", broken), /of scale is dead: Error: boom/);
    return [await step.wait("scaled", await step.map("scale", scale, inputs)), await step.load("cursor")];
  });

  assert.deepEqual(await parent({}, { factor: 10 }), [[10, 20], 7]);
});

test("a round may change only what outlasts its run, in a direct call and in a drain", async () => {
  const { app } = newApp();
  const recorded = [];
  let calls = 0;
  function collect(step, into) {
    return step.loop("rounds", 0, (number) => {
      calls++;
      into.push(number);
      return number ? step.done() : 1;
    });
  }
  const parent = app.task(newName(), ({ isLost }, { step }) => collect(step, isLost ? [] : recorded));

  for (const call of [parent, (input) => parent.enqueue(input).then(() => app.drain(STRICT))]) {
    await call({ isLost: false });
    assert.deepEqual(recorded.splice(0), [0, 1]);
    await assert.rejects(call({ isLost: true }), /has changed "into"/);
  }
  assert.equal(calls, 6);
});

test("the cache of a service that a task uses outlasts its run", async () => {
  function newService() {
    const cache = new Map();
    return { sync: (step) => step.loop("rounds", 0, () => step.done(cache.set(cache.size, 1).size)) };
  }
  const service = newService();
  const parent = newApp().app.task(newName(), (_input, { step }) => service.sync(step));
  assert.deepEqual([await parent(), await parent()], [1, 2]);
});

test("the variables of a CommonJS module outlast a run, and nothing is printed at its exit", () => {
  const program = `
    const { App } = require("mortarmq/tasks");
    const helper = new Function("let calls = 0; return (step) => step.loop('a', 0, () => step.done(++calls));")();
    const task = new App().task("task", async (_input, { step }) => {
      console.log(await helper(step));
      let first, second;
      await step.loop("b", 0, () => step.done(([first, second] = [1, 2])));
    });
    task().catch(({ message }) => console.log(message)).then(() => process.exit());`;
  const { stdout, stderr } = spawnSync(process.execPath, ["--eval", program], { encoding: "utf8" });
  assert.match(stdout, /^1\n.*has changed "first"/);
  assert.equal(stderr, "");
});

test("a direct call waits for stored jobs too", async () => {
  const { app } = newApp();
  const child = app.task(newName(), (n) => n);
  const [done, late] = [await child.enqueue(1), await child.enqueue(2, { delayMs: HOUR_MS })];
  await app.drain(STRICT);
  const parent = app.task(newName(), async (_input, { step }) =>
    step.wait("all", [done, await step.start("inline", child, 3), late], { timeoutMs: 50, returnExceptions: true }),
  );

  const [first, second, third] = await parent();
  assert.deepEqual([first, second, third.name], [1, 3, "ResultTimeoutError"]);
});

test("a step is not replayed for another page whose input is a Temporal value", NEEDS_TEMPORAL, async () => {
  const { app } = newApp();
  const task = app.task(newName(), async (_input, { step }) => {
    for (let page = (await step.load("page")) ?? 0; page < 2; page++) {
      const day = new Temporal.PlainDate(2030, 1, page + 1);
      await step.run("fetch", () => `${day}`);
      await step.save("page", page + 1);
      await step.sleep(`nap ${page}`, HOUR_MS);
    }
  });
  await task.enqueue();
  await assert.rejects(app.drain({ skipDelays: true }), /the cursor "page" and of its input "day"/);
});

test("a step refuses a Temporal value as a time or a result", NEEDS_TEMPORAL, async (t) => {
  const mistakes = [
    [(step) => step.sleep("a", Temporal.Duration.from("PT1H")), /delayMs must be a number/],
    [(step) => step.sleepUntil("a", Temporal.Now.instant()), /must be a valid Date/],
    [(step) => step.run("a", () => Temporal.Now.instant()), /cannot represent the Instant/],
  ];
  for (const [handler, expected] of mistakes) await assert.rejects(callDirectly(t, handler), expected);
});

test("a mistake in a step fails at once", async (t) => {
  const one = () => 1;
  const mistakes = [
    [(step) => step.run(one), /name of a step/],
    [(step) => step.run("a", one, 1), /function without arguments/],
    [(step) => step.run("a\n", one), /control characters/],
    [(step) => step.run("a", () => new Date()), Reject],
    [(step) => step.run("a", one).then(() => step.save("a", 1)), /twice/],
    [(step) => step.sleep("a", "1h"), /delayMs must be a number/],
    [(step) => step.loop("a", one, 0), /its state, and then a function/],
    [(step) => step.loop("a", 0, () => new Date()), /"a" cannot be saved/],
    [(step) => step.load("a", 0), /default/],
    [(step) => step.start("a", one), /a task from `app.task`/],
    [(step) => step.wait("a", Promise.resolve()), /is an `await` missing/],
    [(step) => step.wait("a", [], { timeout: 1 }), /unknown name "timeout"/],
    [(step, app) => step.start("a", app.task("child", one), 1, { idempotencyKey: "k" }), /unknown name/],
    [(step, app) => step.start("a", app.task("child", one), 1, { connection: {} }), /unknown name/],
    [(step, app) => step.map("a", app.task("child", one), [new Map()]), /cannot represent the Map/],
  ];
  for (const [handler, expected] of mistakes) await assert.rejects(callDirectly(t, handler), expected);

  const late = await callDirectly(t, (step) => ({ step }));
  await assert.rejects(late.step.run("a", one), /only while the task's function runs/);
});

test("a drain wakes a parent even if the broker does not, also in a later call", async (t) => {
  // The ids never reach the broker, as if its node had forgotten them.
  const original = JSON.stringify;
  t.mock.method(JSON, "stringify", (value, ...rest) =>
    original(
      value?.settle ? { ...value, settle: value.settle.map((it) => ({ ...it, until: undefined })) } : value,
      ...rest,
    ),
  );
  const { app } = newApp();
  const child = app.task(newName(), (n) => 2 * n);
  const parent = app.task(newName(), async (_input, { step }) => {
    const first = await step.wait("first", await step.map("many", child, [1, 2]));
    return [first, await step.wait("second", await step.start("one", child, 3, { delayMs: HOUR_MS }))];
  });
  const job = await parent.enqueue();

  assert.equal(await app.drain(STRICT), 4);
  assert.deepEqual(await job.progress(), { value: undefined, ended: 0, total: 1 });
  for await (const delayed of child.listJobs("delayed")) await delayed.runNow();
  assert.equal(await app.drain(STRICT), 2);
  assert.deepEqual(await job.result({ timeoutMs: 0 }), [[2, 4], 6]);
});

test("skipDelays ends each sleep for good, and leaves a wait for an unserved task alone", async () => {
  const { app } = newApp();
  const child = app.task(newName(), () => "done");
  const parent = app.task(newName(), async (_input, { step }) => {
    await step.sleep("first", HOUR_MS);
    await step.sleep("second", HOUR_MS);
    return step.wait("wait", await step.start("start", child));
  });
  const job = await parent.enqueue();

  assert.deepEqual([await app.drain(STRICT), (await job.status()).state_name], [1, "delayed"]);
  assert.equal(await app.drain({ ...STRICT, skipDelays: true, tasks: [parent.name] }), 2);
  await app.drain(STRICT);
  assert.equal(await job.result({ timeoutMs: 0 }), "done");
});

test("a suspension runs no catch or finally of the task, unwinds its middleware, and frees its memory", async () => {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc");
  const seen = [];
  const { app, records } = newApp();
  app.use((_job, next) =>
    next().then(
      () => seen.push("resolved"),
      () => seen.push("rejected"),
    ),
  );

  let reference;
  const task = app.task(newName(), async (_input, { step }) => {
    const local = {};
    reference = new WeakRef(local);
    try {
      await step.sleep("nap", HOUR_MS);
    } finally {
      seen.push(local);
    }
  });
  const job = await task.enqueue();
  await app.drain(STRICT);

  const { state, attempts } = await job.status();
  assert.deepEqual([seen, records, state, attempts], [["resolved"], [], "scheduled", 0]);
  await until(async () => (await nextTurn(), collect(), reference.deref() === undefined), 5000);
});

test("middleware cannot run a step, which would keep it from unwinding", async () => {
  const { app } = newApp();
  app.use((job, next) => job.step.sleep("nap", HOUR_MS).then(next));
  await app.task(newName(), () => {}).enqueue();
  await assert.rejects(app.drain(STRICT), /not in middleware/);
});

test("an attempt ends only after its running steps, which are saved", async () => {
  const { app } = newApp();
  const [failed, runs] = [gate(), []];
  const task = app.task(newName(), { maxAttempts: 2 }, (_input, { step, attempt }) =>
    Promise.all([
      step.run("slow", async () => (await failed, await client.listTopics(), runs.push(attempt))),
      step.run("fast", () => (attempt === 1 ? (failed.open(), fail()) : "fast")),
    ]),
  );
  const job = await task.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  assert.deepEqual([await job.result(), runs], [[1, "fast"], [1]]);
});

test("a wait whose timeout passes during its first request prints no warning", async (t) => {
  const { app } = newApp();
  const warnings = [];
  const record = ({ name }) => warnings.push(name);
  const child = app.task(newName(), () => undefined);
  const task = app.task(newName(), async (_, { step }) => {
    const job = await step.start("child", child, undefined, { delayMs: HOUR_MS });
    for (const timeoutMs of [1, 2, 3, 4]) await step.wait(`wait ${timeoutMs}`, job, { timeoutMs }).catch(() => null);
  });

  process.on("warning", record);
  work(t, app);
  await (await task.enqueue()).result();
  process.off("warning", record);
  assert.deepEqual(warnings, []);
});

test("a round may not change a query or a stack of disposals outside it", async () => {
  const { app } = newApp();
  const task = app.task(newName(), (change, { step }) => {
    const query = new URLSearchParams({ page: "0" });
    const url = new URL("http://localhost/?page=0");
    const headers = new Headers({ page: "0" });
    const stack = change === "stack" ? new AsyncDisposableStack() : undefined;
    return step.loop("pages", 0, () => {
      if (change === "query") query.set("page", "1");
      if (change === "url") url.searchParams.set("page", "1");
      if (change === "headers") headers.set("page", "1");
      stack?.defer(() => undefined);
      return step.done(`${query} ${url} ${headers.get("page")}`);
    });
  });

  const changes = ["query", "url", "headers", "stack"];
  const [reader, ...writers] = await Promise.all(["none", ...changes].map((it) => task.enqueue(it)));
  await app.drain({ raiseErrors: false });
  assert.equal(await reader.result(), "page=0 http://localhost/?page=0 0");
  for (const [index, job] of writers.entries()) {
    assert.match((await job.status()).last_error ?? "", new RegExp(`has changed "${changes[index]}"`));
  }
});

test("a step that fails beside a sleep fails the attempt", async () => {
  const { app } = newApp();
  const failing = (_input, { step }) =>
    Promise.all([step.sleep("nap", HOUR_MS), step.run("fail", () => nextTurn().then(fail))]);
  await app.task(newName(), failing).enqueue();
  await assert.rejects(app.drain(STRICT), /boom/);
});

test("a stopping worker lets a job go on, and releases it at a step late in the grace period", async (t) => {
  const { app } = newApp();
  const [started, stopped, runs] = [gate(), gate(), []];
  const task = app.task(newName(), async (_input, { step, attempt }) => {
    await step.run("first", () => (runs.push("first"), started.open(), stopped));
    await step.run("second", () => runs.push("second"));
    await sleep(4100);
    await step.run("third", () => runs.push("third"));
    return attempt;
  });
  const job = await task.enqueue();

  const worker = await work(t, app, { graceMs: 5000 });
  await started;
  const done = worker.stop();
  stopped.open();
  await done;
  assert.deepEqual(runs, ["first", "second"]);

  await app.drain(STRICT);
  assert.deepEqual([await job.result(), runs], [1, ["first", "second", "third"]]);
});

test("a first run reads nothing, and a save is repeated under its number", async (t) => {
  const requests = [];
  const own = await proxied(t, (url, _text, response, body) => {
    if (!/saved|settle=save/.test(url)) return;
    if (requests.push(JSON.parse(body || "null")) === 1) response.destroy();
  });
  const app = new App(own, { logger: newLogger() });
  const task = app.task(newName(), async (_input, { step }) => {
    await step.run("a", () => ({ $step: "sleep" }));
    await Promise.all([step.run("b", () => 2), step.run("c", () => {})]);
  });
  await task.enqueue();
  await app.drain(STRICT);

  const first = { values: { a: { $step: "value", value: { $step: "sleep" } } }, advanced: true, number: 1 };
  const ordered = (value, number) => ({ $step: "value", value, order: { number } });
  const second = { values: { b: ordered(2, 1), c: ordered(null, 2) }, advanced: true, number: 2 };
  assert.deepEqual(requests, [first, first, second]);
});

test("the dispatcher's copy of the waiting saves has the numbers that they are sent with", async (t) => {
  const answer = gate();
  const { url, requests } = await serve(t, (_request, _body, response) => answer.then(() => response.end("{}")));
  let copy = [];
  const attempt = {
    fields: { topic: "task", group: "default", receipt_handle: "handle" },
    task: {},
    signal: new AbortController().signal,
    withoutSlot: (wait) => wait,
    report: ({ writes }) => (copy = writes?.map(({ body }) => JSON.stringify(body)) ?? copy),
  };
  const saved = new SavedValues(new LeasedJob(new Client({ urls: url, token: "" }), attempt, {}));

  saved.set("a", 1);
  const flushed = saved.flush();
  await until(() => requests.length === 1);
  saved.set("b", 2);
  await until(() => copy.length === 2);
  answer.open();
  await flushed;

  const sent = ['{"values":{"a":1},"number":1}', '{"values":{"b":2},"number":2}'];
  assert.deepEqual({ requests, copy }, { requests: sent, copy: sent });
});

test("large results are settled in small requests, and saved in pages", async (t) => {
  const sizes = [];
  const own = await proxied(t, (_url, _text, _response, body) => sizes.push(body.length));
  const app = new App(own, { logger: newLogger() });
  const indexes = Array.from({ length: 20 }, (_, index) => index);
  const textOf = (index) => String(index).padEnd(65_534, "x");
  const [started, allStarted] = [new Set(), gate()];
  const child = app.task(newName(), (index) => {
    if (started.add(index).size === indexes.length) allStarted.open();
    return allStarted.then(() => textOf(index));
  });
  const parent = app.task(newName(), async (_input, { step }) => {
    const texts = await step.wait("texts", await step.map("children", child, indexes));
    const isRight = texts.every((text, index) => text === textOf(index));
    texts.length = 0;
    await step.sleep("nap", HOUR_MS);
    return isRight;
  });
  const job = await parent.enqueue();

  await app.drain({ ...STRICT, tasks: [parent.name] });
  await app.drain({ ...STRICT, concurrency: 20 });
  await client.deleteTopic(child.name);
  await app.drain({ ...STRICT, skipDelays: true });
  assert.equal(await job.result(), true);
  assert(Math.max(...sizes) <= 2 ** 20, `a request has ${Math.max(...sizes)} bytes`);
});

test("enqueueMany stores all jobs or none, and once per key", async () => {
  const { app } = newApp();
  const task = app.task(newName(), (input) => input);
  await assert.rejects(task.enqueueMany([1, NaN]), /cannot represent/);
  await assert.rejects(task.enqueueMany(Array(1001).fill(1)), RangeError);
  assert.deepEqual([await task.enqueueMany([]), await task.enqueued()], [[], []]);

  const enqueue = () => task.enqueueMany(["a", { b: 1 }, null], { idempotencyKey: "é" });
  const [jobs, repeated] = [await enqueue(), await enqueue()];
  assert.deepEqual(repeated, jobs);
  assert.equal(await app.drain(STRICT), 3);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), ["a", { b: 1 }, null]);
});

for (const [state, name, text] of [
  ["scheduled", "ResultTimeoutError", /is still delayed/],
  ["leased", "ResultTimeoutError", /is still running/],
  ["acked", "ResultUnavailableError", /is unavailable: why/],
  ["settled", "ResultUnavailableError", /retention removed/],
  ["dead", "JobFailedError", /is dead: why/],
]) {
  test(`a wait that was saved as ${state} without state_name loads`, async () => {
    const app = new App(client);
    let raised;
    const parent = app.task(newName(), async (_input, { step }) => {
      [raised] = await step.wait("old", [app.job("a")], { returnExceptions: true });
    });
    await parent.enqueue();

    const error = { state, cause: null, message: "why", topic: "child" };
    const body = JSON.stringify({ values: { old: { $step: "wait", outcomes: [{ id: "a", error }] } } });
    const topic = `${broker.url}/v1/topics/${parent.name}`;
    const { receipt_handle } = await (await fetch(`${topic}/consume`)).json();
    const ack = `${topic}/ack?${new URLSearchParams({ receipt_handle })}`;
    const headers = { "content-type": "application/json" };
    assert((await fetch(`${ack}&settle=save`, { method: "POST", headers, body })).ok);
    assert((await fetch(`${ack}&settle=release`, { method: "POST", headers })).ok);

    await app.drain({ ...STRICT, skipDelays: true });
    assert.deepEqual([raised.name, raised.state], [name, state]);
    assert.match(raised.message, text);
  });
}

test("a saved wait has both names of a state", async () => {
  const app = new App(client);
  const child = await app.task(newName(), () => {}).enqueue(1, { delayMs: HOUR_MS });
  const parent = app.task(newName(), async (_input, { step }) => {
    await step.wait("late", [child], { timeoutMs: 0, returnExceptions: true });
    await step.save("next", 1);
  });

  const job = await parent.enqueue();
  await app.drain(STRICT);
  const [{ error }] = (await savedBy(job)).late.outcomes;
  assert.deepEqual([error.state, error.state_name], ["scheduled", "delayed"]);
});
