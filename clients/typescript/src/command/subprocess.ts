/** A child, as the parent sees it. */

import { spawn, type ChildProcess } from "node:child_process";
import { constants } from "node:os";
import type { Readable, Writable } from "node:stream";

import type { LogRecord } from "../dispatcher/log.js";
import { monotonicMs } from "../dispatcher/protocol.js";
import { Timeout } from "../timeout.js";
import { receive, Sender } from "./channel.js";
import { commandLine } from "./command-line.js";
import { endSession } from "./sessions.js";
import { CAN_READ_MEMORY, HAS_GROUPS, killGroup, readResidentBytes } from "./system.js";
import { ASSIGNMENT_VARIABLE, INPUT_FD, OUTPUT_FD } from "./protocol.js";
import type { Assignment, ChildMessage, Hello, ParentMessage, Role } from "./protocol.js";

/** How a process has ended. */
export interface Ending {
  /** As a shell reports it. */
  status: number;
  /** Completes the sentence "it ended with". */
  text: string;
}

export class Subprocess {
  /** Those that have not ended. */
  static readonly all = new Set<Subprocess>();
  readonly pid: number;
  /** Resolves to nothing if the process ends first. */
  readonly hello: Promise<Hello | undefined>;
  /** Resolves when the process and its programs are gone, and all its messages are handled. */
  readonly ended: Promise<Ending>;
  /** Gets the messages of each read. */
  onMessages: ((messages: ChildMessage[]) => void) | undefined;
  readonly #sender: Sender<ParentMessage>;
  /** Each ends a call of `log`, oldest first. */
  readonly #unlogged: ((isWritten: boolean) => void)[] = [];
  #reportedBytes: number | undefined;
  /** The time that the app's stop hooks may take. */
  #stopHooksMs = 0;
  /**
   * How far the child's `monotonicMs` is ahead of the parent's. The transit of a heartbeat can only make it too small,
   * so a deadline is never later for the child than for the parent.
   */
  #clockOffsetMs = -Infinity;

  /** @param args The command's arguments. */
  constructor(args: string[], role: Role) {
    const child = start(args, { parentPid: process.pid, role });
    // A process that cannot be started may have no pipes.
    const pipes = (child?.stdio ?? []) as unknown[];
    const input = (pipes[INPUT_FD] as Writable | undefined)?.on("error", () => undefined);
    const output = (pipes[OUTPUT_FD] as Readable | undefined)?.on("error", () => undefined);

    this.pid = child?.pid ?? 0;
    this.#sender = new Sender((line) => input?.write(line));
    Subprocess.all.add(this);

    this.ended = endOf(child).finally(() => {
      Subprocess.all.delete(this);
      input?.destroy();
      output?.destroy();
      for (const resolve of this.#unlogged.splice(0)) resolve(false);
    });
    this.hello = new Promise((resolve) => {
      if (output) receive(output, this.#handle.bind(this, resolve));
      void this.ended.then(resolve.bind(null, undefined));
    });
  }

  residentBytes(): number {
    return (CAN_READ_MEMORY ? readResidentBytes(this.pid) : this.#reportedBytes) ?? 0;
  }

  send(message: ParentMessage): void {
    if (message.type === "start" || message.type === "hold") {
      const { leaseEndsAt, startBy } = message;
      const offsetMs = this.#clockOffsetMs;
      message = { ...message, leaseEndsAt: leaseEndsAt + offsetMs, startBy: startBy && startBy + offsetMs };
    }
    this.#sender.send(message);
  }

  /** Has the process write a record to the app's logger. Resolves to false if it ends first. */
  log(record: LogRecord): Promise<boolean> {
    this.send({ type: "log", record });
    return new Promise((resolve) => this.#unlogged.push(resolve));
  }

  /**
   * Lets the process exit normally, so that the app's handlers run, and kills it if it has not after `limitMs`.
   * An app with stop hooks gets at least the grace period.
   */
  exit(limitMs: number): void {
    this.send({ type: "exit" });
    const timeout = new Timeout(Math.max(limitMs, this.#stopHooksMs), this.kill.bind(this));
    void this.ended.then(timeout.clear.bind(timeout));
  }

  kill(): void {
    if (Subprocess.all.has(this)) killGroup(this.pid);
  }

  #handle(onHello: (hello: Hello) => void, batch: unknown[]): void {
    const messages = batch as ChildMessage[];
    for (const message of messages) {
      if (message.type === "hello") onHello(message);
      if (message.type === "hello" && message.hasStopHooks) this.#stopHooksMs = message.graceMs;
      if (message.type === "logged") this.#unlogged.shift()?.(true);
      if (message.type !== "heartbeat") continue;
      this.#reportedBytes = message.residentBytes;
      this.#clockOffsetMs = Math.max(this.#clockOffsetMs, message.sentAt - monotonicMs());
    }
    this.onMessages?.(messages);
  }
}

/** Returns nothing if the system refuses, as when it is out of memory. */
function start(args: string[], assignment: Assignment): ChildProcess | undefined {
  try {
    return spawn(process.execPath, commandLine(args), {
      env: { ...process.env, [ASSIGNMENT_VARIABLE]: JSON.stringify(assignment) },
      // Its own session lets the parent end the processes that its jobs start. It can still read the terminal.
      detached: HAS_GROUPS,
      stdio: ["inherit", "inherit", "inherit", "pipe", "pipe"],
    });
  } catch (error) {
    console.error("mortarmq-worker: cannot start a process:", error);
    return undefined;
  }
}

function endOf(child: ChildProcess | undefined): Promise<Ending> {
  return new Promise((resolve) => {
    if (!child) resolve({ status: 1, text: "an error" });
    child?.on("error", ({ message }) => {
      if (child.pid === undefined) resolve({ status: 1, text: message });
    });
    child?.on("exit", (code, signal) => {
      // A program of a job would run beside the job's retry.
      const ended = child.pid ? endSession(child.pid) : Promise.resolve();
      const status = code ?? 128 + constants.signals[signal as NodeJS.Signals];
      const ending = ended.then(() => ({ status, text: signal ?? `status ${status}` }));

      // A process that has left the session can keep the pipes open.
      const timeout = new Timeout(DRAIN_MS, resolve.bind(null, ending));
      child.on("close", () => {
        timeout.clear();
        resolve(ending);
      });
    });
  });
}

const DRAIN_MS = 200;
