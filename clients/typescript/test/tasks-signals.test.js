// Signals in direct calls, in a drain and in a worker inside the program.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App, SignalTimeoutError } from "mortarmq/tasks";
import { withSignals } from "mortarmq/testing";
import { z } from "zod";

import { gate, newApp, newLogger, newName, proxied, savedBy, work } from "./support-tasks.js";
import { broker, until } from "./support.js";

const HOUR_MS = 3_600_000;
const SOON = { timeoutMs: 30_000 };

/** A task whose function gets `step`, with the number of its runs. */
function define(handler, { app = newApp().app, ...options } = {}) {
  const count = { runs: 0 };
  const task = app.task(newName(), options, (input, { step }) => (count.runs++, handler(step, input)));
  return { app, task, count };
}

/** Races a wait against a step, which lasts until the race is over if it `loses`. */
function raceWithStep(step, wait, loses) {
  const decided = gate();
  return Promise.race([wait, step.run("page", () => (loses ? decided : null))]).finally(decided.open);
}

const stateOf = async (job) => (await job.status()).state_name;
const orLate = (wait) => wait.catch((error) => (error instanceof SignalTimeoutError ? "late" : Promise.reject(error)));

test("a signal ends a wait, whether it comes before or during it", async () => {
  const schema = z.object({ at: z.coerce.date() });
  const { app, task, count } = define(async (step) => {
    const early = await step.waitForSignal("first", "a/b ?");
    const { at } = await step.waitForSignal("second", "time", { schema });
    await step.sleep("nap", HOUR_MS);
    return [early, at.getTime(), await step.waitForSignal("again", "a/b ?")];
  });
  const job = await task.enqueue();
  assert.deepEqual(await job.signal("a/b ?"), { accepted: true, value: null });

  await app.drain({ skipDelays: true });
  await app.drain({ skipDelays: true });
  assert.deepEqual([await stateOf(job), count.runs], ["delayed", 1]);
  assert.deepEqual(await savedBy(job), {
    first: { $step: "signal", signal: "a/b ?", until: null, value: null },
    second: { $step: "signal", signal: "time", until: null },
  });

  await job.signal("time", { at: new Date(7) });
  await app.drain({ skipDelays: true });
  assert.deepEqual(await job.result(SOON), [null, 7, null]);
});

test("the first value of a signal wins, and a job that has ended takes none", async () => {
  const { app, task } = define((step) => step.waitForSignal("wait", "vote"));
  const job = await task.enqueue();
  const answers = [await job.signal("vote", 0), await job.signal("vote", "no"), await job.signal("vote", 0)];
  assert.deepEqual(
    answers,
    [true, false, true].map((accepted) => ({ accepted, value: 0 })),
  );

  await app.drain();
  assert.equal(await job.result(SOON), 0);
  await assert.rejects(job.signal("other"), { name: "JobConflictError", message: /takes no signal/ });
});

test("a signal has a valid name and at most 1 MiB", async () => {
  const { app, task } = define(async (step) => (await step.waitForSignal("wait", "text")).length);
  const job = await task.enqueue();
  for (const name of ["", ".", "..", "a\n", "é".repeat(101)]) await assert.rejects(job.signal(name), RangeError);
  await assert.rejects(job.signal("text", new Map()), /cannot represent the Map/);
  await assert.rejects(job.signal("text", "x".repeat(2 ** 20 - 1)), /1048577 bytes of JSON, and the limit is 1048576/);

  await job.signal("text", "x".repeat(2 ** 20 - 2));
  await app.drain();
  assert.equal(await job.result(SOON), 2 ** 20 - 2);
});

test("a signal that arrives between the read and the suspension is not missed", async (t) => {
  let reads = 0;
  const own = await proxied(t, (url) => url.includes("/signals?") && ++reads === 1 && job.signal("go", 1));
  const { app, task } = define((step) => step.waitForSignal("wait", "go"), { app: new App(own) });
  const job = await task.enqueue();
  await work(t, app);
  assert.deepEqual([await job.result(SOON), reads], [1, 2]);
});

test("a timeout is final once the function has gone past it", async () => {
  const { app, task } = define(async (step) => {
    const first = await orLate(step.waitForSignal("first", "go", { timeoutMs: HOUR_MS }));
    return [first, await step.waitForSignal("second", "go")];
  });
  const job = await task.enqueue();
  await app.drain({ skipDelays: true });
  assert.equal((await savedBy(job)).first.timed_out, true);

  await job.signal("go", 1);
  await app.drain();
  assert.deepEqual(await job.result(SOON), ["late", 1]);
});

test("a timeout that ends the attempt is waited for again", async (t) => {
  const { app, task } = define((step) => step.waitForSignal("wait", "go", { timeoutMs: 300 }), { maxAttempts: 1 });
  const job = await task.enqueue();
  await work(t, app);
  await assert.rejects(job.result(SOON), /is dead: SignalTimeoutError: the signal "go" has not arrived/);

  await job.signal("go", 1);
  await job.retry();
  assert.equal(await job.result(SOON), 1);
});

test("another signal moves no deadline and shortens no sleep", async () => {
  const { app, task, count } = define((step, isSleep) =>
    isSleep
      ? step.sleep("nap", HOUR_MS)
      : step.waitForSignal("wait", "go", { timeoutMs: count.runs > 2 ? 2 * HOUR_MS : HOUR_MS }),
  );
  const jobs = await task.enqueueMany([false, true]);
  await app.drain();
  const before = await savedBy(jobs[0]);

  for (const job of jobs) await job.signal("other");
  await app.drain();
  assert.deepEqual([await savedBy(jobs[0]), count.runs], [before, 3]);
  assert((await jobs[0].status()).due_in_ms <= HOUR_MS + 60_000);
  assert.deepEqual(await Promise.all(jobs.map(stateOf)), ["delayed", "delayed"]);
});

test("a signal wins or loses its race in every run", async (t) => {
  const winners = [];
  const [begun, decided] = [gate(), gate()];
  const { app, task } = define(async (step) => {
    const slow = step.run("slow", () => (begun.open(), decided).then(() => "slow"));
    const first = await Promise.race([slow, step.waitForSignal("wins", "a")]);
    await step.run("next", decided.open);
    const second = await Promise.race([step.waitForSignal("loses", "b"), step.run("fast", () => "fast")]);
    winners.push([first, second]);
    await step.waitForSignal("end", "b");
  });
  const job = await task.enqueue();
  await work(t, app);
  await begun;
  await job.signal("a", "a");
  await until(async () => (await stateOf(job)) === "delayed");

  await job.signal("b", "b");
  await job.result(SOON);
  // A signal during a run can wake the job once more.
  assert.deepEqual(winners, Array(Math.max(winners.length, 2)).fill(["a", "fast"]));
});

for (const winner of ["signal", "child"]) {
  test(`a ${winner} ends a race of a signal against a branch that waits for a child`, async (t) => {
    const { app, task: child } = define(() => "child");
    const { task } = define(
      (step) => {
        const branch = step.start("start", child, {}, { delayMs: HOUR_MS }).then((it) => step.wait("child", it));
        return Promise.race([step.waitForSignal("abort", "abort"), branch]);
      },
      { app },
    );
    const job = await task.enqueue();
    await work(t, app);
    await until(async () => (await stateOf(job)) === "delayed");

    if (winner === "signal") await job.signal("abort", "signal");
    else await app.job((await savedBy(job)).start.ids[0]).runNow();
    assert.equal(await job.result(SOON), winner);
  });
}

test("a loop frees the signals that it has used, and refuses to use one again", async () => {
  const { app, task } = define((step, isNumbered) =>
    step.loop("chat", 0, async (round) => {
      const text = await step.waitForSignal("message", isNumbered ? `message-${round}` : "message");
      return text === "bye" ? step.done(round) : round + 1;
    }),
  );
  const job = await task.enqueue(true);
  for (let round = 0; round <= 110; round++) {
    await job.signal(`message-${round}`, round < 110 ? "hello" : "bye");
    if (round % 55 === 0) await app.drain();
  }
  assert.equal(await job.result(SOON), 110);

  const refusal = { name: "Reject", message: /give each signal its own name, such as message-7/ };
  await (await task.enqueue(false)).signal("message", "hello");
  await assert.rejects(app.drain(), refusal);
  await assert.rejects(
    withSignals({ message: "hello" }, () => task(false)),
    refusal,
  );
});

for (const [subject, body, handler, why] of [
  [
    "an invalid value",
    "1",
    (step) => step.waitForSignal("a", "go", { schema: z.string() }).catch(() => {}),
    /"go" is invalid: value: /,
  ],
  ["an invalid name", "1", (step) => step.waitForSignal("a", "..").catch(() => {}), /name of a signal must/],
  ["a rounded integer", "9007199254740993", (step) => step.waitForSignal("a", "go"), /cannot hold the integer/],
  [
    "two waits at once",
    "1",
    (step) => Promise.all([step.waitForSignal("a", "x"), step.sleep("b", HOUR_MS)]),
    /at once/,
  ],
  [
    "a changed signal",
    "1",
    (step, run) => step.waitForSignal("a", `x${run}`, { timeoutMs: HOUR_MS }),
    /saved for the signal "x1"/,
  ],
]) {
  test(`${subject} makes the job dead`, async () => {
    const { app, task, count } = define((step) => handler(step, count.runs));
    const job = await task.enqueue();
    const headers = { "content-type": "application/json" };
    assert((await fetch(`${broker.url}/v1/jobs/${job.id}/signals/go`, { method: "POST", headers, body })).ok);

    await app.drain({ raiseErrors: false, skipDelays: true, logger: newLogger() });
    const { state_name, cause, last_error } = await job.status();
    assert.deepEqual([state_name, cause], ["dead", "rejected"]);
    assert.match(last_error, why);
  });
}

test("a direct call gets supplied signals, and waits for no other", async () => {
  const { task } = define(async (step, timeoutMs) => {
    const loser = await Promise.race([step.waitForSignal("loser", "never"), step.run("fast", () => "fast")]);
    return [loser, await orLate(step.waitForSignal("wait", "go", timeoutMs ? { timeoutMs } : {}))];
  });
  assert.deepEqual(await withSignals({ go: new Date(0) }, () => task(0)), ["fast", "1970-01-01T00:00:00.000Z"]);
  assert.deepEqual(await task(HOUR_MS), ["fast", "late"]);
  await assert.rejects(task(0), /would wait for ever for the signal "go"; supply it through `withSignals`/);
});

test("a wait that loses the last race of its round leaves the signal to the next round", async (t) => {
  const hasWorked = gate();
  // The first wait gets its signal only when its rival has ended.
  const own = await proxied(t, (url) => url.includes("signals?") && hasWorked);
  const { app, task } = define(
    (step) =>
      step.loop("work", 0, async (round) => {
        const stop = step.waitForSignal("stop", "stop");
        const winner = await raceWithStep(step, stop, round > 0);
        hasWorked.open();
        return winner === "stop" ? step.done(round) : round + 1;
      }),
    { app: new App(own, { logger: newLogger() }) },
  );
  const job = await task.enqueue();
  await job.signal("stop", "stop");
  await app.drain();
  assert.equal(await job.result(SOON), 1);
});

test("a loop cannot use a signal in each round, even if a wait before it has used that too", async () => {
  const { app, task } = define(async (step) => {
    await step.waitForSignal("first", "go");
    await step.loop("chat", 0, async (round) => (await step.waitForSignal("next", "go"), round ? step.done() : 1));
  });
  await (await task.enqueue()).signal("go");
  await assert.rejects(app.drain(), /an earlier round of a loop has used the signal "go"/);
});

for (const [subject, wrap] of Object.entries({
  "a wait": (wait) => wait,
  "a function around a wait": async (wait) => await wait,
  "a chain of a wait": (wait) => wait.then(String),
})) {
  test(`${subject} that has lost its race leaves the signal to the next round, also after a resume`, async () => {
    for (const sleeps of [false, true]) {
      const { app, task } = define((step) =>
        step.loop("work", 0, async (round) => {
          const stop = wrap(step.waitForSignal("stop", "stop"));
          const winner = await raceWithStep(step, stop, round > 0);
          if (winner === "stop") return step.done(round);

          await step.run("more", () => job.signal("stop", "stop").then(() => sleep(1500)));
          if (sleeps) await step.sleep("nap", HOUR_MS);
          return round + 1;
        }),
      );
      const job = await task.enqueue();
      await app.drain({ skipDelays: true });
      assert.equal(await job.result(SOON), 1);
    }
  });
}

test("a loop cannot use a signal in each round by awaiting it late", async () => {
  const { app, task } = define((step) =>
    step.loop("chat", 0, async (round) => {
      const message = step.waitForSignal("next", "message");
      message.catch(() => {});
      await step.run("work", () => sleep(300));
      await message;
      return round === 2 ? step.done() : round + 1;
    }),
  );
  await (await task.enqueue()).signal("message");
  await assert.rejects(app.drain(), /an earlier round of a loop has used the signal "message"/);
});

for (const combinator of ["all", "race"]) {
  test(`a wait in Promise.${combinator} uses its signal`, async () => {
    const { app, task } = define((step, isNumbered) =>
      step.loop("chat", 0, async (round) => {
        const message = step.waitForSignal("message", isNumbered ? `message-${round}` : "message");
        await (combinator === "race"
          ? raceWithStep(step, message, true)
          : Promise.all([message, step.run("work", () => sleep(0))]));
        return round === 1 ? step.done(round) : round + 1;
      }),
    );
    const job = await task.enqueue(true);
    for (const round of [0, 1]) await job.signal(`message-${round}`);
    await app.drain();
    const { signals } = await (await fetch(`${broker.url}/v1/jobs/${job.id}/signals`)).json();
    assert.deepEqual(
      signals.map((it) => it.used_by),
      ["$chat/message", "$chat/message"],
    );

    await (await task.enqueue(false)).signal("message");
    await assert.rejects(app.drain(), /an earlier round of a loop has used the signal "message"/);
  });
}

test("a timeout that ends the attempt beside other steps keeps its deadline", async () => {
  const [timedOut, continued] = [gate(), gate()];
  const { app, task } = define(
    (step) =>
      Promise.all([
        (async () => {
          await step.waitForSignal("wait", "go", { timeoutMs: 50 }).finally(() => (timedOut.open(), continued));
        })(),
        (async () => {
          await step.run("first", () => timedOut.then(() => sleep(50)));
          await step.run("second", () => {});
          continued.open();
        })(),
      ]),
    { maxAttempts: 1 },
  );
  const job = await task.enqueue();
  await assert.rejects(app.drain(), SignalTimeoutError);
  const { $step, until, timed_out } = (await savedBy(job)).wait;
  assert.deepEqual([$step, until < Date.now(), timed_out], ["signal", true, undefined]);
});
