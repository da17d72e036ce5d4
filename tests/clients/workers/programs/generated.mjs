// The app of the search of steps. generated.py mirrors it, and describes the operations.

import { existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { ConflictError } from "mortarmq";
import { App, JobFailedError, Reject, ResultTimeoutError } from "mortarmq/tasks";

import { record } from "./app.mjs";

const SLEEP_MS = 40;
const RACER_MS = { fast: 0, slow: 120 };
const OPTIONS = { leaseMs: process.env.LEASE_S * 1000, backoffMs: 50, maxBackoffMs: 100, maxAttempts: 4 };

class Declined extends Error {
  constructor(key) {
    super(`${key} was declined`);
    this.key = key;
  }
}

/** Throws an error that a program does not catch, such as that of an interruption. */
function describe(error) {
  if (error instanceof Declined) return { declined: error.key, message: error.message };
  if (error instanceof ResultTimeoutError || error.name === "SignalTimeoutError") return { wait: "overdue" };
  if (error instanceof JobFailedError) return { child: error.job.state_name };
  throw error;
}

/** Provides a list of rows, which looks like a transaction of Knex. The records stand for the committed ones. */
async function transaction(job, next) {
  const db = { isTransaction: true, rows: [] };
  await next({ db });
  for (const key of db.rows) record("commit", { tag: job.input.case.tag, key });
}

export const app = new App().use((job, next) =>
  job.input.case?.program.in_transaction ? transaction(job, next) : next(),
);

let turns = 0;

function roundOf(scope, number, renames = true) {
  return {
    ...scope,
    rounds: `${scope.rounds}.${number}`,
    suffix: renames ? `${scope.suffix}.${number}` : scope.suffix,
  };
}

/** The keys of the steps whose error a branch has seen. Only records use them, so a round may add some, unlike to an array. */
class Past {
  constructor(keys = []) {
    this.keys = [...keys];
  }
}

function branchOf(scope) {
  return { ...scope, past: new Past(scope.past.keys) };
}

class Interpreter {
  turn = `${process.pid}.${turns++}`;
  children = new Map();

  constructor({ tag, gate, kind, point }, { id, step, db }) {
    Object.assign(this, { tag, gate, kind, point, id, step, db });
  }

  record(event, fields) {
    record(event, { tag: this.tag, turn: this.turn, ...fields });
  }

  isMarked(mark = "") {
    return existsSync(`marks/${this.tag}${mark}`);
  }

  mark(mark = "") {
    writeFileSync(`marks/${this.tag}${mark}`, "");
  }

  async reach(point) {
    if (point !== this.point) return;

    const isFirst = !this.isMarked();
    if (isFirst) {
      this.mark();
      this.record("reached");
    }

    if (this.kind === "suspension") await this.step.sleep(`${this.tag}suspension`, SLEEP_MS);
    else if (isFirst && this.kind === "failure") throw new Error("planned failure");
    else if (isFirst && this.kind !== "refused save") {
      while (!existsSync(this.gate)) await sleep(300);
    }
  }

  async perform(body, scope) {
    const outputs = [];
    for (const op of body) {
      const key = op.name + scope.rounds;
      await this.reach(`before ${key}`);
      outputs.push((await this[op.do](op, key, this.tag + op.name + scope.suffix, scope)) ?? null);
      await this.reach(`after ${key}`);
    }
    return outputs;
  }

  async recordedRun(key, name, scope, work, { writes, emits, ...fields } = {}) {
    const action = async ({ db } = this) => {
      this.record("call", { key, past: scope.past.keys, ...fields });
      try {
        if (emits) this.step.emit([key, this.turn, "begins"]);
        await this.reach(`inside ${key}`);
        const value = await work(db);
        if (emits) this.step.emit([key, this.turn, "ends"]);
        return value;
      } catch (error) {
        this.record("raised", { key });
        throw error;
      }
    };

    const value = await (writes && !this.db
      ? this.step.run(name, { use: transaction }, action)
      : this.step.run(name, () => action()));
    this.record("returned", { key });
    return value;
  }

  run({ writes, emits, fails }, key, name, scope) {
    function work(db) {
      if (writes) db.rows.push(key);
      if (fails) throw new Declined(key);
      return key;
    }
    return this.recordedRun(key, name, scope, work, { writes, emits });
  }

  sleep(op, key, name) {
    return this.step.sleep(name, SLEEP_MS);
  }

  sleep_until(op, key, name) {
    return this.step.sleepUntil(name, new Date(Date.now() + SLEEP_MS));
  }

  follow_up(op, key) {
    return leaf.followUp({ tag: this.tag, key });
  }

  async try({ body, handler, rethrows }, key, name, scope) {
    try {
      return await this.perform(body, scope);
    } catch (error) {
      const output = this.catch(error, scope);
      const outputs = await this.perform(handler, scope);
      if (rethrows) throw error;
      return [output, outputs];
    }
  }

  catch(error, scope) {
    if (error instanceof Declined) scope.past.keys.push(error.key);
    return describe(error);
  }

  async repeat({ times, body }, key, name, scope) {
    const outputs = [];
    while (outputs.length < times) outputs.push(await this.perform(body, roundOf(scope, outputs.length)));
    return outputs;
  }

  async cursor({ times, body, reuses }, key, name, scope) {
    const outputs = (await this.step.load(name)) ?? [];
    while (outputs.length < times) {
      outputs.push(await this.perform(body, roundOf(scope, outputs.length, !reuses)));
      await this.step.save(name, outputs);
    }
    return outputs;
  }

  loop({ times, body }, key, name, scope) {
    return this.step.loop(name, [], async (earlier) => {
      const outputs = [...earlier, await this.perform(body, roundOf(scope, earlier.length, false))];
      return outputs.length === times ? this.step.done(outputs) : outputs;
    });
  }

  async together({ branches, settles }, key, name, scope) {
    const started = branches.map((body) => this.perform(body, branchOf(scope)));
    if (!settles) return Promise.all(started);

    const outcomes = await Promise.allSettled(started);
    return outcomes.map(({ status, value, reason }) => (status === "fulfilled" ? value : this.catch(reason, scope)));
  }

  async race({ racers, emits }, key, name, scope) {
    const own = branchOf(scope);
    const winner = await Promise.race(
      racers.map(async (racer) => {
        if (racer === "sleep") await this.step.sleep(`${name}.${racer}`, SLEEP_MS);
        else
          await this.recordedRun(`${key}.${racer}`, `${name}.${racer}`, own, () => sleep(RACER_MS[racer]), { emits });
        return racer;
      }),
    );
    const saved = await this.recordedRun(`${key}.then`, `${name}.${winner}.then`, scope, () => winner, { winner });
    return winner === saved;
  }

  inputsOf({ count = 1, fails = false }, key) {
    return Array.from({ length: count }, (_, at) => ({ tag: this.tag, key: `${key}/${at}`, fails: fails && at === 0 }));
  }

  async start(op, key, name) {
    const inputs = this.inputsOf(op, key);
    if (op.signals) Object.assign(inputs[0], { parent: this.id, signal: key });
    const job = await this.step.start(name, leaf, inputs[0], op.is_overdue ? { delayMs: 3_600_000 } : {});
    this.children.set(key, { start: op, inputs, jobs: [job] });
  }

  async map(op, key, name) {
    const inputs = this.inputsOf(op, key);
    if (op.drifts && this.isMarked(key)) inputs.reverse();
    this.children.set(key, { start: op, inputs, jobs: await this.step.map(name, leaf, inputs) });
    this.mark(key);
  }

  async wait({ of, settles = false }, key, name, scope) {
    const { start, inputs, jobs } = this.children.get(of + scope.rounds);
    const timeoutMs = start.is_overdue ? SLEEP_MS : undefined;
    const results = await this.step.wait(name, jobs, { timeoutMs, returnExceptions: settles });
    return results.map((result, at) => [inputs[at].key, result instanceof Error ? describe(result) : result]);
  }

  cancel({ of }, key, name, scope) {
    const [job] = this.children.get(of + scope.rounds).jobs;
    return this.recordedRun(key, name, scope, async () => {
      await job.cancel().catch(ignoreConflict);
      return key;
    });
  }

  send(op, key, name, scope) {
    return this.recordedRun(key, name, scope, async () => {
      await app.job(this.id).signal(key, key);
      return key;
    });
  }

  receive({ of, is_overdue }, key, name, scope) {
    return this.step.waitForSignal(name, of + scope.rounds, { timeoutMs: is_overdue ? SLEEP_MS : undefined });
  }
}

function ignoreConflict(error) {
  if (!(error instanceof ConflictError)) throw error;
}

app.task("program", OPTIONS, async ({ case: given }, job) => {
  const interpreter = new Interpreter(given, job);
  interpreter.record("enter", { job: job.id });
  const outputs = await interpreter.perform(given.program.body, { rounds: "", suffix: "", past: new Past() });
  return { tag: given.tag, outputs };
});

const leaf = app.task("leaf", OPTIONS, async ({ tag, key, fails, parent, signal }, job) => {
  record("child", { tag, key, job: job.id });
  if (fails) throw new Reject("planned death");
  if (signal) await app.job(parent).signal(signal, signal).catch(ignoreConflict);
  return key;
});
