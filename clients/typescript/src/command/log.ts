/** The log of the command's parent. Only a child has the app's logger and its error tracker. */

import { Log, writeRecord, type LogRecord } from "../dispatcher/log.js";
import { servesLine, stoppedLine, stoppingLine } from "../tasks/worker/index.js";
import type { Hello } from "./protocol.js";
import type { Subprocess } from "./subprocess.js";

/** Has a child write the parent's records. After a crash there is none for a moment, so it keeps them until there is. */
export class Forwarder {
  readonly log = new Log((record) => {
    this.#write(record);
  });
  readonly #hasLogger: boolean;
  readonly #writer: () => Subprocess | undefined;
  readonly #kept: LogRecord[] = [];
  #isClosed = false;

  /** @param writer Returns a child that can write a record now. */
  constructor({ hasLogger }: Hello, writer: () => Subprocess | undefined) {
    this.#hasLogger = hasLogger;
    this.#writer = writer;
  }

  /** Call it when a child may have become able to write. */
  flush(): void {
    const child = this.#kept.length > 0 && this.#writer();
    if (!child) return;

    for (const record of this.#kept.splice(0)) {
      void child.log(record).then((isWritten) => {
        if (!isWritten) this.#write(record);
      });
    }
  }

  /** Call it when the last child has ended. The console gets what is left. */
  close(): void {
    this.#isClosed = true;
    for (const record of this.#kept.splice(0)) writeRecord(console, record);
  }

  #write(record: LogRecord): void {
    // An error tracker can watch the console of a child.
    const isForChild = this.#hasLogger || record.level === "error";
    if (!isForChild || this.#isClosed || this.#kept.length >= KEPT_MAX) {
      writeRecord(console, record);
      return;
    }
    this.#kept.push(record);
    this.flush();
  }
}

/** Logs the start and the stop of each process, or those of the command if it has only one. */
export class ServiceLog {
  readonly #log: Log;
  readonly #isPerProcess: boolean;
  readonly #hello: Hello;
  #hasStarted = false;
  #stoppingPids: number[] | undefined;

  constructor(log: Log, processes: number, hello: Hello) {
    this.#log = log;
    this.#isPerProcess = processes > 1;
    this.#hello = hello;
  }

  /** Call it when the broker has the worker's declaration. */
  started(children: Subprocess[]): void {
    this.#hasStarted = true;
    if (!this.#isPerProcess) this.#logServing(process.pid);
    for (const child of children) this.serving(child);
  }

  readonly serving = ({ pid }: Subprocess): void => {
    if (this.#hasStarted && this.#isPerProcess) this.#logServing(pid);
  };

  stopping(children: Subprocess[]): void {
    if (this.#stoppingPids) return;
    this.#stoppingPids = this.#isPerProcess && children.length > 0 ? children.map(({ pid }) => pid) : [process.pid];
    for (const pid of this.#stoppingPids) this.#log.info(stoppingLine(pid));
  }

  stopped(): void {
    for (const pid of this.#stoppingPids?.splice(0) ?? []) this.#log.info(stoppedLine(pid));
  }

  #logServing(pid: number): void {
    this.#log.info(servesLine(pid, this.#hello.tasks, this.#hello.concurrency));
  }
}

/** Keeps the records within a few MiB while no child can write. */
const KEPT_MAX = 1000;
