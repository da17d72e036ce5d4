// An app whose jobs interpret a script of steps, and record what they do. steps.py mirrors it.

import { createHash } from "node:crypto";
import { existsSync, writeFileSync } from "node:fs";
import { PassThrough, Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { inherits } from "node:util";

import * as mortarmq from "mortarmq/tasks";

import { record, TICK_MS } from "./app.mjs";

/** The store is down while the file `outage` exists. */
function storeOptions() {
  if (!process.env.STORE) return {};

  const directory = mortarmq.directoryStore(process.env.STORE);
  async function call(method, ...given) {
    if (!existsSync("outage")) return directory[method](...given);
    record("outage");
    throw new Error("the store is down");
  }
  const store = Object.fromEntries(["put", "get", "erase"].map((method) => [method, call.bind(null, method)]));
  return { store, inlineBytes: Number(process.env.INLINE_BYTES) };
}

export const app = new mortarmq.App(storeOptions()).use(async (job, next) => {
  let failed = true;
  try {
    await next();
    failed = false;
  } finally {
    record("middleware", { job: job.id, failed, is_last: job.isLastAttempt });
  }
});

const tasks = new Map();
let tokens = 0;
const moduleCache = [];

class Agent {
  history = [];
  cost = 0;
  _calls = 0;

  add() {
    this.cost++;
  }
}

class Api {
  token = null;
  retries = 0;

  request() {
    this.token ??= "secret";
  }
}

function enter(rows) {
  rows.push(1);
  return rows;
}

function take(pages) {
  return pages.next().value;
}

function send(params) {
  params.token = "secret";
}

class CodedError extends Error {
  name = "CodedError";

  constructor(code) {
    super("planned failure");
    this.code = code;
  }
}

/** It is no class, so `instanceof` cannot recognize a restored one. */
function LocalError() {
  this.message = "planned failure";
}
inherits(LocalError, Error);

const NUMBER_SCHEMA = {
  "~standard": {
    version: 1,
    vendor: "tests",
    validate: (value) => (typeof value === "number" ? { value } : { issues: [{ message: "expected a number" }] }),
  },
};

/** Each method is an operation of a script, and returns its output. */
class Interpreter {
  handles = new Map();

  constructor({ id, step, signal, attempt }) {
    Object.assign(this, { job: id, step, abortSignal: signal, attempt });
  }

  async perform(script = []) {
    const outputs = [];
    for (const operation of script) outputs.push(await this.performOne(operation));
    return outputs;
  }

  async performOne(operation) {
    return (await this[operation.do](operation)) ?? null;
  }

  async run({ name, script, size, ...given }) {
    const { job } = this;
    const value = await this.step.run(name, async () => {
      record("step", { job, name });
      await this.perform(script);
      if (size) return "x".repeat(size);
      return "value" in given ? given.value : `${process.pid}.${tokens++}`;
    });
    record("saved", { job, name, value: size ?? value });
    return value;
  }

  sleep({ name, ms }) {
    return this.step.sleep(name, ms);
  }

  sleep_until({ name, at_ms }) {
    return this.step.sleepUntil(name, new Date(at_ms));
  }

  async start({ name, task, script, key, unique_key, delay_ms }) {
    const options = { key, uniqueKey: unique_key, delayMs: delay_ms };
    const child = await this.step.start(name, tasks.get(task), { script }, options);
    this.handles.set(name, child);
    return child.id;
  }

  start_large({ name, size }) {
    return this.step.start(name, tasks.get("child"), { script: ["x".repeat(size)] });
  }

  async map({ name, task, scripts, key, delay_ms }) {
    const children = await this.step.map(name, tasks.get(task), inputsOf(scripts), { key, delayMs: delay_ms });
    this.handles.set(name, children);
    return children.map(({ id }) => id);
  }

  async wait({ name, of, ids, timeout_ms, return_exceptions }) {
    const jobs = ids ? ids.map((id) => app.job(id)) : this.handles.get(of);
    const results = await this.step.wait(name, jobs, { timeoutMs: timeout_ms, returnExceptions: return_exceptions });
    return Array.isArray(jobs) ? results.map(describe) : describe(results);
  }

  wait_for_signal({ name, signal, timeout_ms, is_number }) {
    const schema = is_number ? NUMBER_SCHEMA : undefined;
    return this.step.waitForSignal(name, signal, { schema, timeoutMs: timeout_ms });
  }

  async signal({ id, name, value, size }) {
    const sent = await app.job(id).signal(name, size ? "x".repeat(size) : value);
    return { accepted: sent.accepted, value: size ? sent.value.length : sent.value };
  }

  async emit({ values, size, times = 1, ms }) {
    for (let time = 0; time < times; time++) {
      for (const value of size ? ["x".repeat(size)] : values) {
        this.step.emit(value);
        if (ms) await sleep(ms, undefined, { signal: this.abortSignal });
      }
    }
  }

  emit_and_change() {
    const value = ["emitted"];
    this.step.emit(value);
    value.push("changed");
  }

  emit_opaque() {
    this.step.emit(new Map());
  }

  /** Emits once the gate is open, and then opens `emitted`. */
  emit_later({ gate }) {
    const { emit } = this.step;
    void this.block({ gate }).then(() => (emit("late"), this.open({ gate: "emitted" })));
  }

  speak({ name, words, ms }) {
    return this.step.run(name, async () => {
      const token = `${process.pid}.${tokens++}`;
      record("step", { job: this.job, name });
      const values = Array.from({ length: words }, (_, index) => `${token}/${index} `);
      await this.emit({ values, ms });
      return values.join("");
    });
  }

  async events({ id, after }) {
    const events = await Array.fromAsync(app.job(id).events({ after }));
    return events.map(({ id, type, step = null, value = null, state = null }) => [id, type, step, value, state]);
  }

  async length({ of }) {
    // Without a replacer, V8 aborts for a string of 256 MiB.
    return JSON.stringify(await this.performOne(of), (_, value) => value).length;
  }

  async enqueue({ task, script, size, key, unique_key, delay_ms }) {
    const input = { script: size ? [...script, { do: "ignore", text: "x".repeat(size) }] : script };
    return (await tasks.get(task).enqueue(input, { key, uniqueKey: unique_key, delayMs: delay_ms })).id;
  }

  ignore({ text }) {
    return text.length;
  }

  async erase({ key }) {
    await app.store.erase({ key });
  }

  loop({ name, rounds, script }) {
    return this.step.loop(name, 0, async (state) => {
      record("round", { job: this.job, state });
      await this.perform(script);
      return state + 1 === rounds ? this.step.done(rounds) : state + 1;
    });
  }

  /** A loop whose first round makes a `change` outside its state, and then performs the script. */
  collect({ change, script, size = 0, in_step }) {
    const [results, seen, groups] = [Array(size).fill(0), new Set(), { all: [] }];
    const by_id = { ...results };
    const cache = moduleCache;
    const logger = { _lines: 0, log: () => logger._lines++ };
    const output = { text: "", toString: () => output.text };
    const agent = new Agent();
    const [counts, rows, stats] = [{ ...results }, results.map(() => ({ n: 0 })), { since: new Date(0) }];
    const pages = change === "pages" ? [1, 2].values() : undefined;
    const file = change === "file" ? Readable.from(["a", "b"]) : new PassThrough();
    const cursor = change === "cursor" ? { next: () => 1 } : undefined;
    const digest = change === "digest" ? createHash("sha256") : undefined;
    const compact = new Uint32Array(1);
    let total = 0;

    function makeChange() {
      const own = [];
      if (change === "results") results.push(1);
      if (change === "total") total += 1;
      if (change === "seen") seen.add(1);
      if (change === "by_id") by_id[size] = 1;
      if (change === "groups") groups.all.push(1);
      if (change === "agent" && size) agent.cost++;
      else if (change === "agent") agent.history.push(1);
      if (change === "output") output.text += "row";
      if (change === "counts") counts[size - 1]++;
      if (change === "rows") rows.at(-1).n++;
      if (change === "stats") stats.since.setUTCMonth(1);
      if (change === "pages") pages.next();
      if (change === "file") file.read();
      if (change === "cursor") cursor.next();
      if (change === "compact") compact[0]++;
      if (change === "digest") digest.update("row");
      if (change !== "harmless") return;
      file.write("row");
      agent._calls++;
      own.push(results.length, total);
      cache.push(tokens++);
      logger.log();
    }

    return this.step.loop("rounds", 0, async (state) => {
      if (state === 0) {
        await (in_step ? this.step.run("change", makeChange) : makeChange());
        await this.perform(script);
      }
      return state === 1 ? this.step.done("collected") : state + 1;
    });
  }

  /** A step that makes a `change` to a variable of the run, which the function returns after the script. */
  async write({ change, script, fails }) {
    const [results, by_id, stats] = [[], { since: Date.now(), rows: {} }, new Agent()];
    const [cache, job, params, agent] = [moduleCache, this.job, {}, new Agent()];
    const stored = { payments: existsSync(job) ? [1] : [] };
    const [rows, lookups] = [[{ n: 0 }], new Map()];
    const pages = change === "pages" ? [1, 2].values() : undefined;
    let total = 0;

    function write() {
      if (change === "results" || change === "returned") results.push(1);
      if (change === "by_id") by_id.rows[1] = 1;
      if (change === "stats") stats.cost++;
      if (change === "total") total += 1;
      if (change === "rows") for (const row of rows) row.n = 1;
      if (change === "pages") pages.next();
      if (change === "stored") {
        stored.payments = [1];
        writeFileSync(job, "");
      }
      if (change === "harmless") {
        cache.push(1);
        send(params);
        agent.add();
        lookups.set("price", 1);
      }
      if (fails) throw new CodedError(402);
      return change === "returned" ? results : undefined;
    }

    const action = change === "nothing" ? () => {} : write;
    const returned = await this.step.run("write", () => action()).catch(() => {});
    await this.perform(script);
    record("wrote", { job, history: agent.history });
    const changes = (returned ?? results).length + Object.keys(by_id.rows).length + stats.cost + total + rows[0].n;
    return changes + stored.payments.length + (pages ? pages.next().value - 1 : 0);
  }

  /** As `write`, but the change is in a function that gets the variable, or in its method. */
  async hand({ change, script }) {
    let rows = [];
    const [nested, agent, seen, once, client] = [{ rows: [] }, new Agent(), [], [], new Api()];
    const pages = [1, 2].values();
    if (change === "rows") await this.step.run("write", () => enter(rows));
    if (change === "nested") await this.step.run("write", () => enter(nested.rows));
    if (change === "agent") await this.step.run("write", () => agent.add());
    if (change === "field") await this.step.run("write", () => (this.charged = 1));
    if (change === "pages") await this.step.run("write", () => take(pages));
    if (change === "harmless") {
      await this.step.run("write", () => enter(once));
      rows = await this.step.run("replace", async () => enter(rows));
      for (const row of [[], []]) await this.step.run(`row-${pages.next().value}`, () => enter(row));
      await this.step.run("request", () => client.request());
      await this.step.run("count", () => Object.keys(rows));
    }
    if (change === "seen") for (const name of ["write", "again"]) await this.step.run(name, () => enter(seen));
    await this.perform(script);
    return (
      (this.charged ?? 0) + rows.length + nested.rows.length + agent.cost + client.retries + (pages.next().value ?? 0)
    );
  }

  /** A loop whose step follows the save of its page's cursor. With `saves_first`, that cursor is still its own. */
  async tail({ script = [], fails_at, saves_first }) {
    const notify = (number) => {
      if (number === fails_at && this.attempt === 1) throw new CodedError(number);
      if (number >= 0) record("step", { job: this.job, name: `notify ${number}` });
    };
    const run = (name, number) => this.step.run(name, () => notify(number));
    for (let page = (await this.step.load("page")) ?? 0; page < 3; page++) {
      await run(`fetch-${page}`, -1);
      await this.step.save("page", saves_first ? page : page + 1);
      await run(`notify-${page}`, page);
    }
    await this.perform(script);
  }

  /** A loop with a cursor, in which each page has a run of its own. `name` may have `{page}`. */
  async pages({ name, passes, in_object, in_list, starts, fails }) {
    let page = (await this.step.load("page")) ?? 0;
    const user = "ada";
    // Neither function uses the cursor, although both have its name.
    await this.step.run("login", () => ({ page: `the page of ${user}` }).page);
    await this.step.run("browse", () => [user].map((page) => page));

    const fetch = (number) => {
      if (fails) throw new CodedError(number);
      record("step", { job: this.job, name: `page ${number}` });
    };
    const fetchCurrent = () => fetch(`${page}`);
    while (page < 3) {
      const state = { page };
      let action = passes ? () => fetch(page) : () => fetchCurrent();
      if (in_object) action = () => fetch(state.page);
      const batch = [page];
      if (in_list) action = () => fetch(batch);
      if (starts)
        await this.step.start(name, tasks.get("child"), { script: [{ do: "save", name: "page", value: page }] });
      else await this.step.run(name.replace("{page}", page), action).catch(() => {});
      await this.step.save("page", ++page);
      await this.step.sleep(`nap-${page}`, 30);
    }
    return page;
  }

  /** A step that moves the cursor on which it depends. */
  async checkpoint() {
    const offset = (await this.step.load("offset")) ?? 0;
    return this.step.run("copy", () => this.step.save("offset", offset + 1).then(() => offset));
  }

  /** A cursor lets later runs skip the script. */
  async once({ name, script }) {
    if (await this.step.load(name)) return;
    await this.perform(script);
    await this.step.save(name, true);
  }

  load_in_round({ name }) {
    return this.step.loop("rounds", 0, async () => this.step.done(await this.step.load(name)));
  }

  save({ name, value }) {
    return this.step.save(name, value);
  }

  load({ name }) {
    return this.step.load(name);
  }

  progress({ value, size }) {
    this.step.progress(size ? "x".repeat(size) : value);
  }

  together({ script }) {
    return Promise.all(script.map((operation) => this.performOne(operation)));
  }

  async settle({ script }) {
    const ends = await Promise.allSettled(script.map((operation) => this.performOne(operation)));
    const failed = ends.find(({ status }) => status === "rejected");
    if (failed) throw failed.reason;
    return ends.map(({ value }) => value);
  }

  race({ script }) {
    return Promise.race(script.map((operation) => this.performOne(operation)));
  }

  /** Whether a step has ended before a timer. It waits for the step in any case. */
  async in_time({ script: [{ name, script }], timer_ms }) {
    const slow = this.step.run(name, () => this.perform(script));
    const isInTime = await Promise.race([slow.then(() => true), sleep(timer_ms, false)]);
    await slow;
    return isInTime;
  }

  timed_sleep({ name, ms, timer_ms }) {
    return Promise.race([this.step.sleep(name, ms), sleep(timer_ms)]);
  }

  seq({ script }) {
    return this.perform(script);
  }

  async try({ script, catch: handler, rethrow }) {
    try {
      return await this.perform(script);
    } catch (error) {
      record("caught", { job: this.job, code: error instanceof CodedError ? error.code : null, ...describe(error) });
      await this.perform(handler);
      if (rethrow) throw error;
      return describe(error);
    }
  }

  version({ scripts }) {
    return this.perform(scripts[process.env.VERSION]);
  }

  async hold({ gate }, options = { signal: this.abortSignal }) {
    record("hold", { job: this.job, gate });
    while (!existsSync(gate)) await sleep(TICK_MS, undefined, options);
  }

  block(operation) {
    return this.hold(operation, {});
  }

  open({ gate }) {
    writeFileSync(gate, "");
  }

  work({ ms }) {
    return sleep(ms);
  }

  fail({ unless, kind, message = "planned failure" }) {
    if (unless && existsSync(unless)) return;
    if (kind === "local") throw new LocalError();
    throw kind === "coded" ? new CodedError(402) : new Error(message);
  }

  fail_once({ mark }) {
    if (existsSync(mark)) return;
    writeFileSync(mark, "");
    throw new Error("planned failure");
  }

  crash() {
    process.kill(process.pid, "SIGKILL");
  }

  text({ size }) {
    return "x".repeat(size);
  }

  follow_up({ task, script }) {
    return tasks.get(task).followUp({ script });
  }

  result({ id }) {
    return app.job(id).result();
  }

  async report({ id }) {
    const { value = null, ended, total } = await app.job(id).progress();
    return { value, ended, total };
  }

  async cancel({ id, children }) {
    return (await app.job(id).cancel({ children })).children;
  }

  async retry({ id, from_step }) {
    await app.job(id).retry({ fromStep: from_step });
  }

  async enqueue_many({ task, scripts }) {
    return (await tasks.get(task).enqueueMany(inputsOf(scripts))).map(({ id }) => id);
  }
}

function inputsOf(scripts) {
  return scripts.map((script) => ({ script }));
}

/** Turns an error into JSON, and leaves a result as it is. */
function describe(outcome) {
  if (!(outcome instanceof Error)) return outcome;
  const { name, message, job } = outcome;
  const error = /^(Result|Signal)TimeoutError$/.test(name) ? "TimeoutError" : name;
  return { error, text: message, state: job?.state_name ?? null, cause: job?.cause ?? null };
}

/** Converts an option from the name and the unit of the Python client. */
function convertOption([name, value]) {
  if (name === "cron_arguments") return ["cronInput", value];
  const camelCase = name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const isDuration = /(timeout|backoff|lease|debounce|interval)$/.test(name);
  return isDuration ? [`${camelCase}Ms`, Math.round(value * 1000)] : [camelCase, value];
}

for (const [name, { on_dead, ...given }] of Object.entries(JSON.parse(process.env.TASKS))) {
  const defaults = { lease: process.env.LEASE_S, backoff: 0.05, max_backoff: 0.1, max_attempts: 3 };
  const options = Object.fromEntries(Object.entries({ ...defaults, ...given }).map(convertOption));

  const task = app.task(name, options, async ({ script }, job) => {
    record("enter", { job: job.id, attempt: job.attempt });
    const outputs = await new Interpreter(job).perform(script);
    record("leave", { job: job.id });
    return outputs;
  });
  tasks.set(name, task);

  if (on_dead) {
    task.onDead(async ({ id }, context) => {
      record("on_dead", { job: id, outputs: await new Interpreter(context).perform(on_dead) });
    });
  }
}
