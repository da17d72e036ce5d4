// What jobs emit, and what their readers get.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";

import { fail, gate, newApp, newLogger, newName, proxied, work } from "./support-tasks.js";
import { broker, client, failure, stub, until } from "./support.js";

const MIB = 2 ** 20;
const SOON = { timeoutMs: 30_000 };

function define(handler, { app = newApp().app, ...options } = {}) {
  return { app, task: app.task(newName(), options, (input, job) => handler(job.step, job, input)) };
}

/** The output and the marks of a job until its end, each as "STEP VALUE" or "STEP MARK". */
async function outputOf(job) {
  const events = await Array.fromAsync(job.events());
  return events.filter((it) => "step" in it).map(({ type, step, value }) => `${step} ${value ?? type}`);
}

/** An app whose `saves` collects the bodies of its saves. */
async function watched(t, intercept = () => {}, options = {}) {
  const saves = [];
  const own = await proxied(
    t,
    (url, _text, response, body) => url.includes("settle=save") && intercept(saves.push(JSON.parse(body)), response),
    options,
  );
  return { app: new App(own, { logger: newLogger() }), saves };
}

test("a reader follows a running job, and resumes after any event", async (t) => {
  const seen = gate();
  const { app, task } = define(async (step) => {
    const value = { at: new Date(0) };
    step.emit(value);
    value.at = "changed";
    await seen;
    step.progress(1);
    step.emit();
  });
  const job = await task.enqueue();
  await work(t, app);

  const events = [];
  for await (const event of job.events({ after: null })) if (events.push(event) && event.type === "output") seen.open();
  const ofType = (type) => events.filter((it) => it.type === type).map((it) => ({ ...it, id: typeof it.id }));
  const output = (value) => ({ id: "string", type: "output", step: null, value });
  assert.deepEqual(ofType("output"), [output({ at: "1970-01-01T00:00:00.000Z" }), output(null)]);
  assert.deepEqual(ofType("progress"), [{ id: "string", type: "progress", value: 1 }]);
  assert.deepEqual(ofType("end"), [{ id: "string", type: "end", state: "done" }]);
  for (const [index, { id }] of events.entries()) {
    assert.deepEqual(await Array.fromAsync(job.events({ after: [id] })), events.slice(index + 1));
  }
});

test("concurrent steps keep their output, a resume repeats none, and a late value is dropped", async () => {
  const { app, task } = define(async (step) => {
    const count = async (prefix) => {
      for (const number of [1, 2]) await sleep(1, step.emit(prefix + number));
      setTimeout(step.emit, 5, "late");
    };
    await Promise.all([step.run("a", () => count("a")), step.run("b", () => count("b"))]);
    await step.run("pause", () => sleep(100));
    await step.sleep("nap", 3_600_000);
  });
  const job = await task.enqueue();
  await app.drain({ skipDelays: true });
  assert.deepEqual(await outputOf(job), ["a a1", "b b1", "a a2", "b b2"]);
});

/** Calls every callback in the context of its first caller, as a reused connection does, but not before `ready`. */
function newConnection(t) {
  const callbacks = [];
  let timer;
  t.after(() => clearInterval(timer));
  return (callback, ready) => {
    timer ??= setInterval(() => callbacks.shift()?.(), 10);
    return new Promise((resolve) => {
      const push = () => callbacks.push(() => resolve(callback()));
      void (ready ? ready.then(push) : push());
    });
  };
}

for (const [subject, run] of Object.entries({
  "a variable": (step, name, ask) =>
    step.run(name, () => {
      const { emit } = step;
      return ask(() => emit(name));
    }),
  "a property": (step, name, ask) => step.run(name, () => ask(step.emit.bind(undefined, name))),
})) {
  test(`a step's own emit, as ${subject}, ignores the context`, async (t) => {
    const ask = newConnection(t);
    const { app, task } = define((step) => Promise.all([..."abc"].map((name) => run(step, name, ask))));
    const job = await task.enqueue();
    await app.drain();
    assert.deepEqual(await outputOf(job), ["a a", "b b", "c c"]);
  });
}

const runEach = (step, action) => [..."ab"].map((name) => step.run(name, () => action(name)));

for (const [subject, handler] of Object.entries({
  "a concurrent step has opened": (step, ask) => Promise.all(runEach(step, (name) => ask(() => step.emit(name)))),
  "a concurrent step reads in a loop": (step) => {
    const callbacks = [];
    const next = async () => (await sleep(50), callbacks.shift()());
    const read = async () => void [await next(), await next()];
    const ask = (name) => new Promise((resolve) => callbacks.push(() => resolve(step.emit(name))));
    return Promise.all(runEach(step, (name) => (name === "a" && void read(), ask(name))));
  },
  "an earlier step still uses": async (step, ask) => {
    const [begun, emitted] = [gate(), gate()];
    await step.run("a", () => void ask(() => step.emit("a"), begun).then(emitted.open));
    await step.run("b", () => (begun.open(), emitted));
  },
  "a failed step has opened": async (step, ask) => {
    await step.run("a", () => ask(() => {}).then(fail)).catch(() => {});
    await step.run("b", () => ask(() => step.emit("b")));
  },
})) {
  test(`step.emit is refused on a connection that ${subject}`, async (t) => {
    const { app, task } = define((step) => handler(step, newConnection(t)));
    const job = await task.enqueue();
    await assert.rejects(app.drain(), { name: "Reject", message: /the step's own emit/ });
    assert.deepEqual(await outputOf(job), []);
  });
}

test("step.emit works in the callbacks of a step that runs alone, and is dropped between steps", async (t) => {
  const ask = newConnection(t);
  const { app, task } = define(async (step) => {
    await step.run("a", () => ask(() => step.emit("a")));
    await ask(() => step.emit("dropped"));
  });
  const job = await task.enqueue();
  await app.drain();
  assert.deepEqual(await outputOf(job), ["a a"]);
});

test("step.emit on a connection of another job does not reach that job", async (t) => {
  const [ask, opened, emitted] = [newConnection(t), gate(), gate()];
  const { app, task } = define(async (step, _job, user) => {
    if (user === "alice") return step.run("a", () => ask(opened.open).then(() => emitted));
    await opened;
    await ask(() => step.emit(user));
    emitted.open();
  });
  const jobs = await task.enqueueMany(["alice", "bob"]);
  await app.drain({ concurrency: 2 });
  assert.deepEqual(await Promise.all(jobs.map(outputOf)), [[], ["null bob"]]);
});

test("a step that fails is reset, also if the function goes on", async () => {
  const { app, task } = define((step) =>
    step.loop("chat", 0, async (round) => {
      await step.run("answer", () => (step.emit("one"), step.emit("two"), round || fail())).catch(() => {});
      return round === 2 ? step.done() : round + 1;
    }),
  );
  const job = await task.enqueue();
  await app.drain();
  const [first, second] = ["$chat/answer", "$chat/answer#2"].map((step) => [`${step} one`, `${step} two`]);
  assert.deepEqual(await outputOf(job), [...first, "$chat/answer reset", ...first, ...second]);
});

test("a step that was overtaken is reset when it runs again", async (t) => {
  let isOvertaken = false;
  // The stopped worker must not get to send its own reset.
  const refuse = (response) => isOvertaken && response.req.url.includes("settle=save") && response.writeHead(413).end();
  const { app } = await watched(t, undefined, { refuse });
  const { task } = define(
    async (step, { signal }) => {
      const isFirst = !isOvertaken;
      const slow = step.run("slow", () => (step.emit("word"), isFirst && once(signal, "abort")));
      await sleep(100);
      await step.run("fast", () => {});
      isOvertaken = true;
      await slow;
    },
    { app },
  );
  const job = await task.enqueue();
  const { stop } = await work(t, app);
  await until(() => isOvertaken);
  await stop();

  app.client = client;
  await app.drain({ skipDelays: true });
  assert.deepEqual(await outputOf(job), ["slow word", "slow reset", "slow word"]);
});

test("the last output precedes a nack and an ack, also from middleware", async (t) => {
  // Each save fails once, so a settlement that does not wait would overtake it.
  let saves = 0;
  const refuse = (response) => response.req.url.includes("settle=save") && saves++ % 2 === 0 && response.destroy();
  const { app } = await watched(t, undefined, { refuse });
  app.use(async ({ step }, next) => {
    await next();
    step.emit("after");
  });
  const { task } = define((step, { attempt }) => (step.emit("a"), step.emit("b"), attempt === 1 && fail()), { app });
  const job = await task.enqueue();
  await app.drain({ raiseErrors: false, skipDelays: true });
  assert.deepEqual(await outputOf(job), ["null a", "null b", "null reset", "null a", "null b", "null after"]);
});

test("output is saved in batches, with its step's value, and once despite a lost response", async (t) => {
  const { app, saves } = await watched(t, (count, response) => count === 2 && response.destroy());
  let elapsedMs;
  const { task } = define(
    (step) =>
      step.run("count", async () => {
        const startedAt = performance.now();
        for (let number = 0; number < 3000; number++) if ((step.emit(number), number % 10 === 0)) await sleep(1);
        elapsedMs = performance.now() - startedAt;
      }),
    { app },
  );
  const job = await task.enqueue();
  await app.drain();

  assert.deepEqual(
    await outputOf(job),
    Array.from({ length: 3000 }, (_, number) => `count ${number}`),
  );
  assert.deepEqual([saves[2], saves.at(-1).values, "output" in saves.at(-1)], [saves[1], { count: null }, true]);
  assert(saves.length <= elapsedMs / 45 + 4, `${saves.length} saves in ${elapsedMs} ms`);
});

test("no output follows its step's value, however many requests it takes", async (t) => {
  const { app, saves } = await watched(t);
  const emitAll = (step) => [..."abcd"].forEach((letter) => step.emit(letter.repeat(MIB - 2)));
  const { task } = define((step) => step.run("large", () => emitAll(step)), { app });
  const job = await task.enqueue();
  await app.drain();

  assert.deepEqual(
    saves.map(({ output, values }) => output?.first ?? values),
    [0, 1, 2, 3, { large: null }],
  );
  assert.deepEqual(
    (await outputOf(job)).map((it) => it.slice(0, 7)),
    ["large a", "large b", "large c", "large d"],
  );
});

test("many steps that take turns fit into the broker's requests", async () => {
  const { app, task } = define((step) => {
    const start = gate();
    const count = async () => {
      for (let number = 0; number < 1500; number++) await start.then(() => step.emit(number));
    };
    return Promise.all([step.run("a", count), step.run("b", count), step.run("start", start.open)]);
  });
  const job = await task.enqueue();
  await app.drain();
  assert.equal((await outputOf(job)).length, 3000);
});

test("a job sends no more than crosses its 16 MiB, in all its attempts", async (t) => {
  const { app, saves } = await watched(t);
  const { task } = define(
    async (step, { attempt }) => {
      for (let count = 0; count < 12; count++) {
        const before = saves.length;
        step.emit("x".repeat(MIB - 2));
        // A retry learns from the broker how much room is left.
        await (count < 2 ? until(() => saves.length > before) : sleep(0));
      }
      return attempt === 1 ? fail() : "done";
    },
    { app },
  );
  const job = await task.enqueue();
  await app.drain({ raiseErrors: false, skipDelays: true });

  assert.equal(await job.result(SOON), "done");
  assert.equal(saves.flatMap(({ output }) => output.parts.flatMap((it) => it.values ?? [])).length, 16);
  assert.deepEqual(
    (await outputOf(job)).filter((it) => it.length < 20),
    ["null reset", "null truncated"],
  );
});

test("a process holds at most 64 MiB of unsent output", async (t) => {
  const [emitted, all] = [new Set(), gate()];
  const { app, saves } = await watched(t, () => all);
  const { task } = define(
    (step, { id }, count) => {
      for (let index = 0; index < count; index++) step.emit("x".repeat(MIB - 2));
      if (emitted.add(id).size === 5) all.open();
    },
    { app },
  );
  const partsOf = () => saves.splice(0).flatMap(({ output }) => output.parts.map((it) => it.mark ?? "value"));
  await task.enqueueMany(Array(5).fill(14));
  await app.drain({ concurrency: 5 });
  assert.deepEqual(partsOf().sort(), ["truncated", ...Array(64).fill("value")]);

  await task.enqueue(1);
  await app.drain();
  assert.deepEqual(partsOf(), ["value"]);
});

test("output that a proxy refuses fails the attempt", async (t) => {
  const refuse = (response) => response.req.url.includes("settle=save") && response.writeHead(413).end();
  const { app } = await watched(t, undefined, { refuse });
  await define((step) => sleep(200, step.emit("word")), { app }).task.enqueue();
  await assert.rejects(app.drain(), { name: "InvalidRequestError", status: 413 });
});

for (const [subject, surround] of Object.entries({
  "a job": (_step, stream) => stream(),
  "a step": (step, stream) => step.run("stream", stream),
})) {
  test(`a cancel stops ${subject} at its next save, and crashes no callback`, async (t) => {
    const stopped = gate();
    async function stream(step) {
      const timer = setInterval(() => step.emit("callback"), 1);
      try {
        for (let count = 0; count < 2000; count++) await sleep(5, step.emit("word"));
      } catch (error) {
        await sleep(50);
        stopped.open(error.name);
      }
      clearInterval(timer);
      stopped.open("not stopped");
    }
    const { app, task } = define((step) => surround(step, () => stream(step)), { leaseMs: 600_000 });
    const job = await task.enqueue();
    await work(t, app);
    for await (const { type } of job.events()) if (type === "output") break;

    await job.cancel({ running: true });
    assert.equal(await stopped, "LeaseLostError");
  });
}

test("a job and its reader outlast a restart of the broker", async (t) => {
  const killed = gate();
  let runs = 0;
  const { app, task } = define(async (step) => (runs++, step.emit("before"), await killed, step.emit("after")), {
    leaseMs: 6000,
  });
  const job = await task.enqueue();
  await work(t, app);

  const values = [];
  for await (const { type, value } of job.events()) {
    if (type !== "output" || values.push(value) > 1) continue;
    await broker.kill();
    void sleep(200).then(killed.open);
    void sleep(7000).then(() => broker.restart());
  }
  assert.deepEqual([values, runs], [["before", "after"], 1]);
});

test("a reader ends with its signal, and at events that are not retained", async (t) => {
  const reason = new Error("the viewer has left");
  const controller = new AbortController();
  const down = await stub(t, failure(503, "NO_LEADER", "refused"));
  const reading = Array.fromAsync(
    new App({ urls: down.url, timeoutMs: 50 }).job("a").events({ signal: controller.signal }),
  );
  await until(() => down.requests.length > 30);
  controller.abort(reason);
  await assert.rejects(reading, reason);

  const gone = await stub(t, failure(410, "GONE", "refused"));
  await assert.rejects(Array.fromAsync(new App(gone.url).job("a").events()), { name: "NotFoundError" });
});

for (const [subject, handler, why] of [
  ["an emit before a step", (step) => (step.emit(1), step.run("a", () => {}).catch(() => {})), /can emit only in/],
  ["an emit before a cursor", (step) => (step.emit(1), step.load("a")), /can emit only in/],
  ["an emit after a step", async (step) => step.emit(await step.run("a", () => 1)), /can emit only in/],
  ["an emit in a round", (step) => step.loop("a", 0, () => step.done(step.emit(1))), /can emit only in/],
  [
    "an emit beside a step",
    (step) => Promise.all([step.run("a", () => sleep(100)), sleep(50).then(() => step.emit(1))]),
    /can emit only in/,
  ],
  ["a value without JSON", (step) => step.run("a", () => step.emit(1n)).catch(() => {}), /cannot be emitted/],
  ["a value above 1 MiB", (step) => step.emit("x".repeat(MIB - 1)), /1048577 bytes of JSON, and the limit is 1048576/],
]) {
  test(`${subject} is refused in a direct call and in a job`, async () => {
    const { app, task } = define(handler);
    await assert.rejects(task(), { name: "Reject", message: why });
    await task.enqueue();
    await assert.rejects(app.drain(), { name: "Reject", message: why });
  });
}
