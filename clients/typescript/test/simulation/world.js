// Puts a real worker on the fake clock, between the fake broker and fake runners.

import childProcess from "node:child_process";
import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";

import { WorkerError } from "../../dist/command/arguments.js";
import { Subprocess } from "../../dist/command/subprocess.js";
import { Supervisor } from "../../dist/command/supervisor.js";
import { LocalDispatcher } from "../../dist/dispatcher/dispatcher.js";
import { Jobs } from "../../dist/dispatcher/jobs.js";
import { Lanes } from "../../dist/dispatcher/lanes.js";
import { Log } from "../../dist/dispatcher/log.js";
import { Nodes } from "../../dist/nodes.js";
import { Broker } from "./broker.js";
import { Clock } from "./clock.js";
import { Process } from "./process.js";
import { Runner } from "./runner.js";
import { milliseconds, splitOptions } from "./table.js";

const URL = "http://127.0.0.1:1";
const MEMORY_MAX = 2 ** 20;

export class World {
  clock = new Clock();
  outputs = [];
  /** The warnings, which explain a failure. */
  log = [];
  #broker;
  #app;
  #processes = [];
  #runners = [];
  #imports = "succeed";
  #stopping = new AbortController();
  #undo = [];

  constructor(settings) {
    const lease_ms = milliseconds(settings.lease);
    this.#broker = new Broker(this.clock, lease_ms, this.#record);
    this.#broker.isRunning = (handle) => this.#runners.some((runner) => runner.isRunning(handle));

    const timeoutMs = milliseconds(settings.timeout) || undefined;
    const tasks = [{ name: "plain" }, { name: "other" }, { name: "timed", timeoutMs }];
    this.#app = {
      nodes: { urls: [URL], current: URL, headers: {}, timeoutMs: 20_000 },
      tasks,
      declaration: { tasks: tasks.map(({ name }) => ({ topic: name, settings: { lease_ms } })) },
      concurrency: Number(settings.slots),
      graceMs: milliseconds(settings.grace),
    };

    this.clock.install(this.#patch);
    this.#patch(Math, "random", () => 0);
    this.#patch(Nodes.prototype, "exchange", this.#broker.exchange);
    this.#patch(Log.prototype, "error", (_, job) => this.#record("error", job?.id ?? "worker"));
    for (const level of ["info", "warn"]) this.#patch(Log.prototype, level, (line) => this.log.push(line));
    syncBuiltinESMExports();

    const run = Number(settings.processes) ? this.#runCommand(settings) : this.#runProgram(settings);
    void run.then((status) => this.#record("quit", status));
  }

  [Symbol.dispose]() {
    for (const undo of this.#undo.reverse()) undo();
    syncBuiltinESMExports();
    Subprocess.all.clear();
  }

  apply(event) {
    const { words, options } = splitOptions(event);
    const [verb, ...rest] = words;
    const [subject] = rest;
    if (verb === "signal") this.#stopping.abort("SIGTERM");
    else if (verb === "imports") this.#imports = subject;
    else if (verb === "block" || verb === "unblock") this.#runners[subject - 1].isBlocked = verb === "block";
    else if (verb === "crash") this.#processes[subject - 1].end(null, "SIGSEGV");
    else if (verb === "grow") this.#processes[subject - 1].residentBytes = 2 * MEMORY_MAX;
    else if (!this.#broker.apply(verb, rest, options)) {
      this.#runners.find(({ jobs }) => jobs.has(subject)).apply(verb, rest, options);
    }
  }

  #record = (...words) => {
    if (this.#stopping.signal.aborted && words[0] === "exit") return;
    this.outputs.push(words.filter((word) => word !== false).join(" "));
  };

  #patch = (object, name, value) => {
    const original = object[name];
    this.#undo.push(() => (object[name] = original));
    object[name] = value;
  };

  async #runCommand(settings) {
    const byPid = (pid) => this.#processes.find((child) => child.pid === Math.abs(pid));
    this.#patch(childProcess, "spawn", this.#spawn);
    // The supervisor looks for the programs of a child in `/proc`.
    this.#patch(fs, "readdirSync", () => []);
    this.#patch(process, "kill", (pid) => byPid(pid).kill());
    this.#patch(process, "on", () => process);
    this.#patch(Subprocess.prototype, "residentBytes", function () {
      return byPid(this.pid).residentBytes;
    });
    syncBuiltinESMExports();

    const limits = { maxJobs: Number(settings["max-jobs"]) || undefined, maxMemoryBytes: MEMORY_MAX };
    const flags = { processes: Number(settings.processes), leaseAhead: settings.ahead === "1", ...limits };
    const supervisor = new Supervisor(flags, this.#stopping.signal);
    return supervisor.run().catch((error) => (error instanceof WorkerError ? 1 : error.stack));
  }

  #spawn = () => {
    let outcome = this.#imports;
    if (outcome === "bind") outcome = this.#processes.every(({ hasEnded }) => hasEnded) ? "succeed" : "fail";
    const child = new Process(this.clock, this.#broker, this.#processes.length + 1, this.#record);
    this.#processes.push(child);
    this.#runners.push(child.runner);

    void child.run(this.#app, outcome);
    this.clock.onAdvance.push(() => child.beat());
    return child;
  };

  /** A `TaskWorker` would also start the standby thread, which has the real clock. */
  async #runProgram(settings) {
    const { tasks, declaration, concurrency, graceMs } = this.#app;
    const runner = new Runner(this.clock, this.#broker, 1, this.#record, (report) => {
      dispatcher.handleReport(report, this.clock.now);
      lanes.changed();
    });
    this.#runners.push(runner);
    void runner.serve();

    const jobs = new Jobs(tasks);
    const log = new Log();
    const send = (order) => runner.inbox.push(order);
    const fail = (error) => lanes.stop({ error });
    const prefetch = Number(settings.prefetch ?? 0);
    const limits = { concurrency, prefetch, leasesAhead: () => settings.ahead === "1", stuckMaxMs: graceMs };
    const dispatcher = new LocalDispatcher(jobs, { ...limits, log, send, fail });
    const nodes = new Nodes({ urls: URL, token: "" });
    const lanes = new Lanes(nodes, jobs, dispatcher, { declaration, graceMs, log, onStarted() {} });
    this.#stopping.signal.addEventListener("abort", () => lanes.stop());
    return lanes.run().then(
      () => 0,
      (error) => (error.name === "Error" ? 1 : error.stack),
    );
  }
}
