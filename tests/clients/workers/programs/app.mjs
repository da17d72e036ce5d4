// The app of the worker tests, which app.py mirrors. A job does what its input says, and records its progress.

import { existsSync, openSync, writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { App, JobFailedError, Reject } from "mortarmq/tasks";

export const TICK_MS = 50;
const LEAK_BYTES = 200 << 20;
const RECORDS = openSync("records", "a");

export const app = new App();
const leaked = [];
let runs = 0;

/** Its clock is that of Python's `time.monotonic`. */
export function record(event, fields) {
  const time = Number(process.hrtime.bigint()) / 1e9;
  const line = { event, time, pid: process.pid, worker: Number(process.env.WORKER), ...fields };
  writeSync(RECORDS, `${JSON.stringify(line)}\n`);
}

class Run {
  name = `${process.pid}.${runs++}`;

  constructor({ ms = 0, variant = 0, other }, job) {
    Object.assign(this, { ms, variant, other, job });
  }

  async perform(does) {
    record("start", { run: this.name, job: this.job.id, attempt: this.job.attempt });
    try {
      await this[does]();
      record("return", { run: this.name });
      return this.name;
    } finally {
      record("end", { run: this.name });
    }
  }

  async tick(options = { signal: this.job.signal }) {
    await sleep(TICK_MS, undefined, options);
    record("tick", { run: this.name });
  }

  choose(...variants) {
    return variants[this.variant % variants.length];
  }

  async work() {
    const end = performance.now() + this.ms;
    while (performance.now() < end) await this.tick();
  }

  async hold() {
    while (!existsSync("gate")) await this.tick();
  }

  async wait() {
    record("wait", { run: this.name });
    try {
      await app.job(this.other).result({ signal: this.job.signal });
    } catch (error) {
      if (!(error instanceof JobFailedError)) throw error;
    }
    record("resume", { run: this.name });
    await this.work();
  }

  block(ms = this.ms) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  }

  async leak() {
    leaked.push(Buffer.alloc(LEAK_BYTES, "x"));
    await this.work();
  }

  trap() {
    const spring = this.choose(() => process.exit(3), forgetAwait);
    setTimeout(spring, TICK_MS + this.ms);
  }

  async raise() {
    await this.work();
    throw this.choose(...oddErrors());
  }

  reject() {
    throw new Reject("no retry can help");
  }

  async exit() {
    await this.work();
    process.exit(this.choose(3, 0, 1));
  }

  async crash() {
    await this.work();
    const kill = (signal) => () => process.kill(process.pid, signal);
    this.choose(kill("SIGKILL"), kill("SIGSEGV"), kill("SIGABRT"), forgetAwait, throwInCallback)();
    await this.overrun();
  }

  async overrun() {
    for (;;) await this.tick();
  }

  async hang() {
    for (;;) await this.tick({});
  }

  freeze() {
    this.block(Infinity);
  }
}

function forgetAwait() {
  Promise.reject(new Error("nobody awaits this"));
}

function throwInCallback() {
  setImmediate(() => {
    throw new Error("nobody catches this");
  });
}

function oddErrors() {
  const fail = () => {
    throw new Error("from a getter");
  };
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const cyclic = new Error("its own cause");
  cyclic.cause = cyclic;

  return [
    proxy,
    undefined,
    Object.defineProperties(new Error(), { stack: { get: fail }, message: { get: fail }, name: { get: fail } }),
    Object.create(null),
    new DOMException("not by the worker", "AbortError"),
    Symbol("odd"),
    new AggregateError([null, 1n]),
    new Error(`\ud800\0${"é".repeat(10_000)}`),
    cyclic,
    Object.freeze(new Error("frozen")),
  ];
}

export function declare(name, options, owner = app) {
  const common = { leaseMs: process.env.LEASE_S * 1000, backoffMs: 50, maxBackoffMs: 100 };
  return owner.task(name, { ...common, ...options }, (input, job) => new Run(input, job).perform(input.does));
}

// In Python, the tasks that end in `_async` run on the event loop, and the others on threads.
declare("plain", { maxAttempts: 3 });
declare("plain_async", { maxAttempts: 3 });
declare("timed", { maxAttempts: 2, timeoutMs: 1000 });
declare("timed_async", { maxAttempts: 2, timeoutMs: 1000 });
declare("limited", { maxAttempts: 2, timeoutMs: 1000, maxLeases: 1 });
if (process.env.BRIEF_TASKS) {
  // With fewer attempts, the broker leases no job ahead.
  declare("brief", { maxAttempts: 10 });
  declare("brief_async", { maxAttempts: 10 });
}
for (let number = 0; number < Number(process.env.IDLE_TASKS ?? 0); number++) declare(`idle${number}`);

record("import");
while (process.env.HOLD_IMPORT && !existsSync("gate")) await sleep(TICK_MS);
