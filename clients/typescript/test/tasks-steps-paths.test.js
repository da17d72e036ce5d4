// The path of a resumed job, where it depends on JavaScript: classes, promises and database libraries.
// tests/clients/workers has the cases that both languages share.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inherits, inspect } from "node:util";

import { NotFoundError, RefusedError } from "mortarmq";
import pg from "pg";

import { fail, gate, newApp, newName } from "./support-tasks.js";

const HOUR_MS = 3_600_000;

/** Runs a job to its end, through sleeps and retries. `note(name, action)` is a step that records its call. */
async function finish(handler, { app = newApp().app, skipDelays = true } = {}) {
  const effects = [];
  let runs = 0;
  const task = app.task(newName(), { maxAttempts: 3 }, (_input, job) => {
    const note = (name, action = () => name) => job.step.run(name, () => (effects.push(name), action()));
    return handler({ ...job, step: job.step, signal: job.signal, note, run: ++runs });
  });
  const job = await task.enqueue();
  await app.drain({ skipDelays, raiseErrors: false });

  const { state_name: state, result, attempts, last_error } = await job.status();
  return { state, result, attempts, error: last_error?.split("\n")[0], effects };
}

/** Goes past the error of a step, and returns what `describe` makes of it before and after a sleep. */
async function describeTwice(create, describe) {
  const seen = [];
  const ended = await finish(async ({ step, note }) => {
    const classes = defineClasses();
    await note("card", () => Promise.reject(create(classes))).catch((error) => seen.push(describe(error, classes)));
    await step.sleep("nap", HOUR_MS);
  });
  return { ...ended, seen };
}

/** Each run gets new classes, as another process does. */
function defineClasses() {
  class PaymentError extends TypeError {}
  class Declined extends PaymentError {
    #reason = "limit";
    code = 51;

    get reason() {
      return this.#reason;
    }

    isFinal() {
      return this.code === 51;
    }
  }
  class Expired extends PaymentError {}
  class Missing extends NotFoundError {}
  return { PaymentError, Declined, Expired, Missing };
}

for (const [subject, create, describe, expected] of [
  [
    "the application's class",
    ({ Declined }) => new Declined("no"),
    (error, { PaymentError, Declined, Expired }) => [
      [TypeError, RangeError, Expired, PaymentError, Declined].map((type) => error instanceof type),
      [error.constructor.name, error.message, error.code, error.reason, error.isFinal()],
    ],
    [
      [true, false, false, true, true],
      ["Declined", "no", 51, "limit", true],
    ],
  ],
  [
    "a subclass of the client's",
    ({ Missing }) => new Missing("gone", { status: 404 }),
    (error, { Missing }) => [error instanceof RefusedError, error instanceof Missing, error.name, error.status],
    [true, true, "Missing", 404],
  ],
  [
    "nested errors",
    ({ Expired }) => new Error("all", { cause: new AggregateError([new Expired("one")]) }),
    ({ cause }, { Expired }) => [cause instanceof AggregateError, cause.errors[0] instanceof Expired],
    [true, true],
  ],
  [
    "a SuppressedError",
    ({ Expired }) => new SuppressedError(new Expired("one"), new RangeError("two")),
    (error, { Expired }) => [error instanceof SuppressedError, error.error instanceof Expired, `${error.suppressed}`],
    [true, true, "RangeError: two"],
  ],
  [
    "a DOMException",
    () => new DOMException("late", "TimeoutError"),
    (error) => [error instanceof DOMException, error.name, error.message, error.code],
    [true, "TimeoutError", "late", 23],
  ],
  ["a value that is no error", () => ({ status: 402 }), (error) => error, { status: 402 }],
  [
    "an error that is logged",
    () => Object.assign(new Error("no", { cause: new Map() }), { socket: new Map() }),
    (error) => inspect(error).startsWith("Error: no"),
    true,
  ],
]) {
  test(`a resume gets ${subject} in place of a failed step`, async () => {
    const { state, effects, seen } = await describeTwice(create, describe);
    assert.deepEqual([state, effects, seen], ["done", ["card"], [expected, expected]]);
  });
}

test("an error that cannot be restored makes the job dead", async () => {
  function Legacy() {}
  inherits(Legacy, Error);

  for (const [create, describe, why] of [
    [() => new Legacy(), String, /Legacy is no class/],
    [() => new Map(), String, /cannot represent the Map/],
    [() => new Error("x".repeat(2 ** 20)), String, /exceeds/],
    [() => Object.assign(new Error(), { response: new Map() }), (error) => error.response?.size, /its response/],
  ]) {
    const { state, attempts, error } = await describeTwice(create, describe);
    assert.deepEqual([state, attempts], ["dead", 1]);
    assert.match(error, /"card" cannot be restored/);
    assert.match(error, why);
  }
});

for (const [subject, join] of Object.entries({
  "allSettled, whose first error is thrown": async (branches) => {
    const failed = (await Promise.allSettled(branches)).find(({ status }) => status === "rejected");
    if (failed) throw failed.reason;
  },
  "all with a slow finally": async (branches) => {
    try {
      await Promise.all(branches);
    } finally {
      await sleep(300);
    }
  },
})) {
  test(`a sibling's step does not go past an error in ${subject}`, async () => {
    const { state, effects } = await finish(async ({ note, run }) => {
      const failed = gate();
      const sibling = async () => {
        await note("first", () => failed.then(() => sleep(20)));
        await note("second");
      };
      await join([note("flaky", () => (failed.open(), run === 1 && fail())), sibling()]);
    });
    assert.deepEqual([state, effects], ["done", ["flaky", "first", "second", "flaky"]]);
  });
}

test("a sibling's step does not go past an error if it is in a promise that was just returned", async () => {
  const { state, effects } = await finish(async ({ note, run }) => {
    const failed = gate();
    const later = async (name) => {
      await null;
      return await note(name);
    };
    const both = async () => Promise.all([later("a"), later("b")]);
    const sibling = async () => {
      await note("first", () => failed.then(() => sleep(20)));
      await both();
    };
    const [flaky] = await Promise.allSettled([note("flaky", () => (failed.open(), run === 1 && fail())), sibling()]);
    if (flaky.reason) throw flaky.reason;
  });
  assert.deepEqual([state, effects], ["done", ["flaky", "first", "a", "b", "flaky"]]);
});

test("a compensation goes past an error, also inside one branch", async () => {
  const compensate = async (note, work) => {
    try {
      await work();
    } catch (error) {
      await Promise.all([1, 2].map((index) => sleep(1).then(() => note(`undo ${index}`))));
      throw new Error("undone", { cause: error });
    }
  };

  for (const handler of [
    ({ note }) => compensate(note, () => Promise.all([note("bad", fail), note("good")])),
    ({ note }) => Promise.all([compensate(note, () => note("bad", fail)), note("good")]),
  ]) {
    const { state, attempts, error, effects } = await finish(handler);
    assert.deepEqual([state, attempts, effects.sort()], ["dead", 1, ["bad", "good", "undo 1", "undo 2"]]);
    assert.match(error, /went past the error of the step "bad"/);
  }
});

test("the step of a later onDead handler does not go past the error of an earlier one", async () => {
  const { app } = newApp();
  const [task, calls] = [app.task(newName(), { maxAttempts: 1 }, fail), []];
  task.onDead((_job, { step }) => step.run("flaky", () => calls.push("flaky") === 1 && fail()));
  task.onDead((_job, { step }) => step.run("other", () => calls.push("other")));
  await task.enqueue();

  for (const deadline = Date.now() + 20_000; calls.length < 3 && Date.now() < deadline;)
    await app.drain({ raiseErrors: false });
  assert.deepEqual(calls, ["flaky", "other", "flaky"]);
});

const LARGEST = "x".repeat(2 ** 20 - 2);

for (const [subject, rival] of Object.entries({
  "a step": ({ note }) => note("fast"),
  "a timer": () => sleep(50, "fast"),
  "a step behind a timer": ({ note }) => sleep(50).then(() => note("fast")),
  "a step behind other steps": ({ note }) => note("first").then(() => note("fast")),
  "a sleep": ({ step }) => step.sleep("limit", 50).then(() => "fast"),
  "a step with the largest value": ({ note }) => note("large", () => LARGEST).then(() => "fast"),
})) {
  test(`${subject} wins its race in every run`, async () => {
    const winners = [];
    const { state } = await finish(async (job) => {
      const decided = gate();
      winners.push(await Promise.race([job.note("slow", () => decided.then(() => LARGEST)), rival(job)]));
      await job.note("next", decided.open);
      await job.step.sleep("nap", HOUR_MS);
    });
    assert.deepEqual([state, winners.map((it) => it.slice(0, 4))], ["done", ["fast", "fast"]]);
  });
}

test("a stall in a resume changes no winner", async () => {
  const winners = [];
  await finish(async ({ note, step, run }) => {
    const decided = gate();
    const slow = note("slow", () => decided.then(() => "slow"));
    await sleep(50);
    if (run > 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2000);
    winners.push(await Promise.race([slow, sleep(50, "timer")]));
    await note("next", decided.open);
    await step.sleep("nap", HOUR_MS);
  });
  assert.deepEqual(winners, ["timer", "timer"]);
});

test("a step that has lost to a timer does not win when it runs again", async () => {
  const winners = [];
  await finish(async ({ note, run }) => {
    const decided = gate();
    const slow = note("slow", () => (run === 1 ? decided.then(() => sleep(50)).then(fail) : "slow"));
    winners.push(await Promise.race([slow, sleep(100, "timer")]));
    await note("next", decided.open);
    await slow;
  });
  assert.deepEqual(winners, ["timer", "timer"]);
});

for (const [subject, pause] of Object.entries({
  sleep: ({ step }) => step.sleep("pause", 1000),
  wait: ({ step }, late) => step.wait("pause", late, { timeoutMs: 1000, returnExceptions: true }),
})) {
  test(`a ${subject} that has lost to a timer does not win once it is over`, async () => {
    const winners = [];
    const late = await newApp().app.task(newName(), fail).enqueue();
    const app = newApp().app.use((_job, next) => sleep(winners.length * 1000).then(next));
    await finish(
      async (job) => {
        const race = async () => {
          winners.push(await Promise.race([pause(job, late), sleep(300, "timer")]));
          await job.note("next");
        };
        await Promise.all([job.note("busy"), race()]);
        if (job.run === 1) fail();
      },
      { app },
    );
    assert.deepEqual(winners, ["timer", "timer"]);
  });
}

test("a result does not wait for ever for a step that a deploy has removed", async () => {
  const { result } = await finish(async ({ step, note, run }) => {
    const [value] = await Promise.all([
      note("slow", () => sleep(100, 1)),
      run === 1 && sleep(10).then(() => note("old")),
    ]);
    await step.sleep("nap", HOUR_MS);
    return value;
  });
  assert.equal(result, 1);
});

test("a job goes on after a race that a sleep has lost", async () => {
  const raced = ({ step, note }) => Promise.race([note("work"), step.sleep("limit", HOUR_MS)]);
  const { app } = newApp();
  const child = app.task(newName(), () => "child");

  for (const [next, expected] of [
    [() => sleep(200, "timer"), "timer"],
    [async ({ step }) => step.wait("wait", await step.start("start", child)), "child"],
  ]) {
    const { result } = await finish(async (job) => [await raced(job), await next(job)], { app, skipDelays: false });
    assert.deepEqual(result, ["work", expected]);
  }
  assert.equal(
    await app.task(newName(), (_input, { step }) => raced({ step, note: (it) => step.run(it, () => it) }))(),
    "work",
  );
});

test("a race of a wait against a timer ends in time, or is refused", async () => {
  const late = await newApp().app.task(newName(), fail).enqueue();
  const race = (combinator, ms) =>
    finish(({ step }) => Promise[combinator]([step.wait("approval", late), sleep(ms, "timer", { ref: false })]));

  const [short, ...long] = await Promise.all([race("race", 300), race("race", HOUR_MS), race("any", HOUR_MS)]);
  assert.equal(short.result, "timer");
  for (const { state, attempts, error } of long) {
    assert.deepEqual([state, attempts], ["dead", 1]);
    assert.match(error, /"approval" suspends the job.*its own timeoutMs/);
  }
});

test("a sleep suspends the job beside a timer, and in a race against its signal", async () => {
  for (const handler of [
    ({ step }) => Promise.all([step.sleep("nap", HOUR_MS), sleep(HOUR_MS, 0, { ref: false })]),
    ({ step, signal }) => Promise.race([step.sleep("nap", HOUR_MS), once(signal, "abort")]),
    async ({ step }) => step.sleep("nap", HOUR_MS).then(() => "awake"),
  ]) {
    assert.equal((await finish(handler, { skipDelays: false })).state, "delayed");
  }
});

test("a sleep beside a step still suspends the job", async () => {
  const handler = ({ step, note }) => Promise.all([note("work"), step.sleep("nap", HOUR_MS)]);
  const { state, effects } = await finish(handler, { skipDelays: false });
  assert.deepEqual([state, effects], ["delayed", ["work"]]);
});

async function newDatabase(t) {
  const pool = new pg.Pool();
  t.after(() => pool.end());
  const table = `bookings_${process.pid}_${newName()}`;
  await pool.query(`CREATE TABLE ${table} (what text)`);

  const connection = (_job, next) => pool.connect().then((db) => next({ db }).finally(() => db.release(true)));
  const transaction = (job, next) =>
    connection(job, async ({ db }) => {
      await db.query("BEGIN");
      await next({ db });
      await db.query("COMMIT");
    });
  const book = (db, what) => db.query(`INSERT INTO ${table} VALUES ($1)`, [what]).then(() => what);
  const rows = async () => (await pool.query(`SELECT what FROM ${table}`)).rows.map(({ what }) => what);
  return { pool, connection, transaction, book, rows };
}

test("a step inside a provided transaction is refused, even if the function catches that", async (t) => {
  const { connection, transaction, book, rows } = await newDatabase(t);
  const under = (middleware, handler) => finish(handler, { app: newApp().app.use(middleware) });

  for (const { state, attempts, error } of [
    await under(transaction, ({ note, db }) => note("debit", () => book(db, "debit")).catch(() => {})),
    await under(transaction, ({ step }) => step.save("debit", 1)),
    await under(connection, ({ note, db }) => note("debit", () => db.query("BEGIN").then(() => book(db, "debit")))),
    await finish(({ step }) => step.run("outer", { use: transaction }, () => step.save("debit", 1))),
  ]) {
    assert.deepEqual([state, attempts], ["dead", 1]);
    assert.match(error, /"debit" is inside a transaction/);
  }
  assert.deepEqual(await rows(), []);

  const reading = await under(transaction, async ({ step }) => (step.progress(1), (await step.load("cursor")) ?? 0));
  const outside = await under(connection, ({ note, db }) => note("debit", () => book(db, "debit")));
  assert.deepEqual([reading.result, outside.result], [0, "debit"]);
});

test("a step's own transaction commits before its save, and rolls back with its failure", async (t) => {
  const { transaction, book, rows } = await newDatabase(t);
  const own = { use: transaction };

  const { state } = await finish(async ({ step, run }) => {
    await step.run("debit", own, ({ db }) => book(db, "debit"));
    await step.run("credit", own, ({ db }) => book(db, "credit").then(() => run === 1 && fail()));
    await step.run("unsavable", own, ({ db }) => book(db, "unsavable").then(() => new Map()));
  });
  assert.deepEqual([state, await rows()], ["dead", ["debit", "credit"]]);
});

test("the transactions of other libraries are told from their pools", async () => {
  const method = () => {};
  for (const [pool, transaction] of [
    [{ isTransaction: false }, { isTransaction: true }],
    [{ $executeRaw: method, $connect: method }, { $executeRaw: method }],
    [{ transaction: method }, { rollback: method, nestedIndex: 0 }],
    [{ $client: { query: method } }, { $client: { query: method, connectionParameters: {} } }],
    [{ sequelize: {} }, { rollback: method, sequelize: {} }],
    [Object.assign(() => {}, { unsafe: method }), Object.assign(() => {}, { unsafe: method, savepoint: method })],
  ]) {
    const under = (db) => finish(({ note }) => note("a"), { app: newApp().app.use((_job, next) => next({ db })) });
    assert.deepEqual([(await under(pool)).state, (await under(transaction)).state], ["done", "dead"]);
  }
});
