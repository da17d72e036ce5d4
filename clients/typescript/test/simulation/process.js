// A child of the supervisor, behind fake pipes.

import { EventEmitter } from "node:events";

import { Runner } from "./runner.js";

/** Is above any real pid, so that a call that the simulation fails to replace signals no process. */
const PID_BASE = 2 ** 23;
const START_MS = 100;
/** Shows a settlement that does not wait for the end of the process. */
const KILL_MS = 100;

/** Stands in for a `ChildProcess`. */
export class Process extends EventEmitter {
  residentBytes = 1;
  hasEnded = false;
  #clock;
  #record;
  #output = Object.assign(new EventEmitter(), { setEncoding() {}, destroy() {} });
  #isServing = false;
  #isKilled = false;

  constructor(clock, broker, number, record) {
    super();
    this.pid = PID_BASE + number;
    this.runner = new Runner(clock, broker, number, record, this.#report);
    const write = (line) => this.runner.inbox.push(...JSON.parse(line));
    this.stdio = [null, null, null, Object.assign(new EventEmitter(), { write, destroy() {} }), this.#output];
    this.#clock = clock;
    this.#record = record;
    record("spawn", number);
  }

  /** `outcome` is that of the app's import. */
  async run(settings, outcome) {
    await this.#clock.wait(undefined, START_MS);
    if (outcome === "fail") this.end(1, null);
    if (outcome !== "succeed") return;

    this.#isServing = true;
    this.beat();
    this.#report({ type: "hello", ...settings });
    await this.runner.serve();
    this.end(0, null);
  }

  beat() {
    if (this.#isServing) this.runner.beat();
  }

  kill() {
    if (this.hasEnded || this.#isKilled) return;
    this.#isKilled = this.runner.isBlocked = true;
    this.#record("kill", this.pid - PID_BASE);
    this.#clock.setTimeout(() => this.end(null, "SIGKILL"), KILL_MS);
  }

  end(code, signal) {
    if (this.hasEnded) return;
    this.hasEnded = this.runner.isBlocked = true;
    this.runner.jobs.clear();
    this.emit("exit", code, signal);
    this.emit("close");
  }

  #report = (message) => {
    if (!this.hasEnded) this.#output.emit("data", JSON.stringify([message]) + "\n");
  };
}
