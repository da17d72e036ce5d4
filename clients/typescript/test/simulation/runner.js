// A runner that runs no code. It starts the jobs that it is sent, and reports of them what a case says.

import { HeldJobs } from "../../dist/runner/held.js";

const HEARTBEAT_MS = 250;
const REPORTS = { wait: "waiting", wake: "resuming", advance: "advanced", damage: "killed", abort: "exiting" };

export class Runner {
  /** The orders of those that run, by id. */
  jobs = new Map();
  inbox = [];
  isBlocked = false;
  hasExited = false;
  #clock;
  #broker;
  #name;
  #record;
  #report;
  #ids = new Map();
  #held;
  #beatAt = -Infinity;

  constructor(clock, broker, name, record, report) {
    this.#clock = clock;
    this.#broker = broker;
    this.#name = name;
    this.#record = record;
    this.#report = report;
    this.#held = new HeldJobs(report);
  }

  isRunning(handle) {
    return this.jobs.values().some(({ fields, hasReturned }) => fields.receipt_handle === handle && !hasReturned);
  }

  beat() {
    if (this.isBlocked || this.#clock.now < this.#beatAt + HEARTBEAT_MS) return;
    this.#beatAt = this.#clock.now;
    this.#report({ type: "heartbeat", sentAt: this.#beatAt });
  }

  async serve() {
    while (!this.hasExited) {
      await this.#clock.wait(() => this.inbox.length > 0 && !this.isBlocked);
      for (const order of this.inbox.splice(0)) this.#handle(order);
    }
  }

  /** Takes an event of one of its jobs. */
  apply(verb, [id, ...words], options) {
    const job = this.jobs.get(id);
    const { serial, fields } = job;
    const key = Number(options.key ?? 0);
    if (verb === "finish") {
      this.jobs.delete(id);
      const hasTimedOut = words[0] === "stopped" && job.cause === "timeout";
      const settlement = settlementOf(hasTimedOut ? ["nack"] : words, options);
      this.#held.recordEnd(serial, fields, settlement);
      this.#report({ type: "finished", serial, settlement, hasTimedOut, durationMs: 1000 * (options.took ?? 1) });
      const successor = !job.hasWaited && this.#held.take(fields.topic);
      if (successor) this.#start(successor);
    } else if (verb === "enter" || verb === "leave") {
      this.#report({ type: "stepping", serial, isInStep: verb === "enter" });
    } else if (verb === "return") {
      job.hasReturned = true;
      this.#report({ type: "returned", serial });
    } else if (verb === "unanswered") {
      const body = { action: words[0], topic: fields.topic, receipt_handle: fields.receipt_handle };
      const steps = options.steps?.split("+") ?? [undefined];
      const writes = steps.map((step) => ({ path: "/write", query: { settle: words[0] }, body: { ...body, step } }));
      this.#report({ type: "unanswered", serial, key, waitedMs: 1000, writes });
    } else if (verb === "answered") {
      this.#report({ type: "answered", serial, key });
    } else {
      if (!REPORTS[verb]) throw new Error(`unknown event ${verb}`);
      job.isWaiting ||= verb === "wait";
      job.hasWaited ||= job.isWaiting;
      this.#report({ type: REPORTS[verb], serial });
    }
  }

  #handle(order) {
    const { type, serial } = order;
    const id = this.#ids.get(serial);
    const job = this.jobs.get(id);
    this.#held.handle(order);
    if (type === "start") {
      this.#start(order);
    } else if (type === "interrupt" && job) {
      job.cause = order.cause;
      // A job without a slot can stop only after `resume`.
      if (!job.isWaiting) this.#record(type, id);
    } else if (type === "resume" && job) {
      job.isWaiting = false;
      this.#record(job.cause ? "interrupt" : type, id);
    } else if (type === "conclude") {
      this.#report({ type: "concluding", serial });
      if (order.isDead) this.#record("error", id);
    } else if (type === "stopping") {
      for (const name of this.jobs.keys()) this.#record("notify", name);
    } else if (type === "log") {
      this.#report({ type: "logged" });
    } else if (type === "exit") {
      this.#record("exit", this.#name);
      this.hasExited = true;
    }
  }

  #start(order) {
    const { serial, fields, startBy, leaseEndsAt } = order;
    this.#report({ type: "started", serial });
    if (this.#clock.now > startBy) {
      this.#report({ type: "finished", serial, settlement: { action: "release" } });
      return;
    }

    this.#ids.set(serial, fields.id);
    this.jobs.set(fields.id, order);
    // The conversion between the two clocks rounds.
    const isLeased = leaseEndsAt < this.#broker.leases.get(fields.receipt_handle)?.endsAt + 1;
    this.#record("start", fields.id, "in", this.#name, !isLeased && "beyond its lease");
  }
}

function settlementOf([action, ...flags], { delay_ms }) {
  const fields = { result: 1, pause: true, pause_key: true, until: ["child"] };
  return {
    action: action === "stopped" ? "release" : action,
    ...(["nack", "dead"].includes(action) && { reason: "Error" }),
    ...(delay_ms && { delay_ms: Number(delay_ms) }),
    ...Object.fromEntries(flags.map((flag) => [flag, fields[flag]])),
  };
}
