/** A child of the command: it imports the app, and runs the jobs that its parent sends. */

import { writeSync } from "node:fs";
import { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker as Thread } from "node:worker_threads";

import { nodesOf } from "../client/index.js";
import { Log, writeRecord, type LogRecord } from "../dispatcher/log.js";
import { CANCELLATION_MS, monotonicMs, type Report } from "../dispatcher/protocol.js";
import { HEARTBEAT_MS } from "../dispatcher/slots.js";
import { exchange, transportInUse } from "../http.js";
import { originOf, type SystemError } from "../request.js";
import { summarize } from "../runner/failure.js";
import type { Runner } from "../runner/index.js";
import { stoppedLine } from "../tasks/worker/index.js";
import type { Arguments } from "./arguments.js";
import { receive, Sender } from "./channel.js";
import { checkAddress } from "./dev/address.js";
import { loadApp } from "./load.js";
import { trackPrograms } from "./programs.js";
import { INPUT_FD, OUTPUT_FD, PARENT } from "./protocol.js";
import type { Assignment, ChildMessage, Parent, ParentMessage, Role, Settings, SupervisedOptions } from "./protocol.js";
import { endPrograms } from "./sessions.js";
import type { HeldSignals } from "./signals.js";
import { CAN_READ_MEMORY, killGroup } from "./system.js";
import { WATCHDOG_SOURCE } from "./watchdog-source.js";

/** The parent must get these even if the process blocks or crashes next. */
const URGENT_REPORTS: Report["type"][] = ["started", "stepping", "advanced", "answered", "concluding"];

export async function runChild(args: Arguments, assignment: Assignment, signals: HeldSignals): Promise<void> {
  startWatchdog(assignment.parentPid);
  const link = new ParentLink(assignment.role, args.file, signals);

  const app = await loadApp(args.file);
  if (args.dev) checkAddress(nodesOf(app.client).urls, "the app's client");
  const { concurrency, tasks, graceMs } = args;
  const options: SupervisedOptions = { concurrency, tasks, graceMs, [PARENT]: link };
  await app.run(options);
  link.unref();
  await signals.release();
}

class ParentLink implements Parent {
  readonly role: Role;
  readonly file: string;
  readonly #signals: HeldSignals;
  readonly #input = new Socket({ fd: INPUT_FD, readable: true, writable: false });
  readonly #sender = new Sender<ChildMessage>(writeLine);
  /** As it was before the app was imported. */
  readonly #transport = transportInUse();
  #runner: Runner | undefined;
  #log: Log | undefined;
  /** Until there is a runner, nothing needs finishing. */
  #exit: () => void = () => process.exit(0);

  constructor(role: Role, file: string, signals: HeldSignals) {
    this.role = role;
    this.file = file;
    this.#signals = signals;

    receive(this.#input, (messages) => {
      for (const message of messages) this.#handle(message as ParentMessage);
    });
    this.#input.on("error", () => undefined).on("close", () => void this.#endAsOrphan());
    // An import that waits for nothing must end the process, as it does without a parent.
    this.#input.unref();
    // This precedes the import, because the app may keep the functions that it replaces.
    trackPrograms(() => this.#runner?.current, this.#sender.sendNow.bind(this.#sender, { type: "killed" }));
  }

  /** Lets the event loop run empty. */
  unref(): void {
    this.#input.unref();
  }

  readonly report = (report: Report): void => {
    if (URGENT_REPORTS.includes(report.type)) this.#sender.sendNow(report);
    else this.#sender.send(report);
  };

  readonly stop = (failure?: { error: unknown }): void => {
    this.#sender.send({ type: "stop", problem: failure && summarize(failure.error) });
  };

  serve(settings: Settings, runner: Runner, log: Log): Promise<void> {
    this.#runner = runner;
    this.#log = log;
    this.#input.ref();
    this.#reportExit(runner);

    const hasOwnTransport = transportInUse() !== this.#transport;
    // The first heartbeat can have the memory of the fresh process, which the parent checks at the hello.
    this.#sendHeartbeat();
    this.#sender.sendNow({ type: "hello", ...settings, hasOwnTransport });
    setInterval(this.#sendHeartbeat, HEARTBEAT_MS).unref();
    return new Promise((resolve) => (this.#exit = resolve));
  }

  readonly #sendHeartbeat = (): void => {
    const residentBytes = CAN_READ_MEMORY ? undefined : process.memoryUsage.rss();
    this.#sender.send({ type: "heartbeat", sentAt: monotonicMs(), residentBytes });
  };

  #handle(message: ParentMessage): void {
    if (message.type === "exit") this.#exit();
    else if (message.type === "request") void this.#relay(message);
    else if (message.type === "log") this.#write(message.record);
    else if (message.type === "signal") this.#signals.add(message.name);
    else this.#runner?.handle(message);
  }

  #write(record: LogRecord): void {
    this.#log?.write(record);
    // The next job may end the process, and the parent would then have another one write the record again.
    this.#sender.sendNow({ type: "logged" });
  }

  async #relay({ id, url, request, limitMs }: ParentMessage & { type: "request" }): Promise<void> {
    try {
      const { status, text, header } = await exchange(url, request, limitMs, undefined);
      this.#sender.send({ type: "response", id, response: { status, text, retryAfter: header("retry-after") } });
    } catch (error) {
      const { message, code, syscall } = originOf(error as SystemError);
      this.#sender.send({ type: "response", id, error: { message, code, syscall } });
    }
  }

  /** Names the job in whose context the process exits, by `process.exit`, an exception or an unhandled rejection. */
  #reportExit(runner: Runner): void {
    let problem: string | undefined;
    process.on("uncaughtExceptionMonitor", (error) => {
      problem = summarize(error);
      if (process.listenerCount("uncaughtException") === 0 && !process.hasUncaughtExceptionCaptureCallback()) {
        // Node.js would print the error with its control characters, which can come from a job's input.
        new Log(writeRecord.bind(null, console)).error(`mortarmq: uncaught exception: ${problem}`, undefined, error);
        process.exit(1);
      }
      // The process gets another turn only if the app has handled the exception.
      setImmediate(() => (problem = undefined));
    });
    process.on("exit", () => {
      const { current } = runner;
      this.#sender.sendNow({ type: "exiting", serial: current?.serial, fields: current?.fields, problem });
    });
  }

  /** Nothing renews the leases any more, so the jobs get only the time to react to their signals. */
  async #endAsOrphan(): Promise<void> {
    const runner = this.#runner;
    runner?.close();
    const deadline = performance.now() + CANCELLATION_MS;
    while (runner && !runner.isIdle && performance.now() < deadline) await sleep(10);
    await endPrograms(process.pid);

    (this.#log ?? console).info(`${stoppedLine(process.pid)}, because its parent is gone`);
    // This listener comes after those of the app.
    process.on("exit", killGroup.bind(null, process.pid)).exit(1);
  }
}

function writeLine(line: string): void {
  const bytes = Buffer.from(line);
  for (let written = 0; written < bytes.length;) {
    try {
      written += writeSync(OUTPUT_FD, bytes, written);
    } catch (error) {
      // Any other error means that the parent is gone, which the end of the input reports.
      if ((error as SystemError).code !== "EAGAIN") return;
    }
  }
}

function startWatchdog(parentPid: number): void {
  // The application's flags and preloaded modules are not meant for this thread.
  const options = { eval: true, execArgv: [], env: {}, workerData: parentPid };
  new Thread(WATCHDOG_SOURCE, options).on("error", console.error).unref();
}
