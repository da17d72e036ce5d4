/** The messages between the command's parent and its children, beyond those between a dispatcher and a runner. */

import type { Declaration } from "../dispatcher/declarer.js";
import type { Log, LogRecord } from "../dispatcher/log.js";
import type { JobFields, Order, Report, TaskInfo } from "../dispatcher/protocol.js";
import type { HttpRequest } from "../http.js";
import type { Nodes } from "../nodes.js";
import type { Runner } from "../runner/index.js";
import type { RunOptions } from "../tasks/worker/index.js";

/** What a child is started with. */
export interface Assignment {
  parentPid: number;
  role: Role;
}

/**
 * - `first`: it creates the topics and declares the tasks. An outage would fail a later one, and its code may differ.
 * - `replacement`: it only runs jobs.
 * - `relay`: it only sends the parent's requests, so it runs no hooks.
 */
export type Role = "first" | "replacement" | "relay";

/** What the parent needs to know of the app, which it never imports. */
export interface Settings {
  nodes: Pick<Nodes, "urls" | "current" | "headers" | "timeoutMs">;
  tasks: TaskInfo[];
  /** Only the first children have one. */
  declaration: Declaration | undefined;
  concurrency: number;
  graceMs: number;
  /** Whether the app has a logger other than `console`. */
  hasLogger: boolean;
  hasStopHooks: boolean;
}

export interface Hello extends Settings {
  type: "hello";
  /** Whether the app has replaced `fetch` or its dispatcher. */
  hasOwnTransport: boolean;
}

/** A response to a relayed request, or the reason why there is none. */
export interface RelayedResponse {
  type: "response";
  id: number;
  response?: { status: number; text: string; retryAfter?: string };
  error?: { message: string; code?: string; syscall?: string };
}

export type ChildMessage =
  | Report
  | Hello
  | RelayedResponse
  /** `sentAt` is by the child's `monotonicMs`. */
  | { type: "heartbeat"; sentAt: number; residentBytes?: number }
  /** The programs of an attempt were killed, and the app may have kept one of them for later jobs. */
  | { type: "killed" }
  /** The process is exiting in the context of this attempt, which may have ended. */
  | { type: "exiting"; serial?: number; fields?: JobFields; problem?: string }
  /** Answers the oldest `log` without an answer. */
  | { type: "logged" }
  /** The whole worker must stop, and with a `problem` fail. */
  | { type: "stop"; problem?: string };

export type ParentMessage =
  | Order
  | { type: "request"; id: number; url: string; request: HttpRequest; limitMs: number }
  /** The parent has got this signal, which the app's listeners get after the last job. */
  | { type: "signal"; name: NodeJS.Signals }
  | { type: "log"; record: LogRecord }
  | { type: "exit" };

/** The command, as `App.run` sees it in a child. */
export interface Parent {
  role: Role;
  /** The file that exports the app. */
  file: string;
  report: (report: Report) => void;
  stop: (failure?: { error: unknown }) => void;
  /** Resolves when the process is to end. */
  serve(settings: Settings, runner: Runner, log: Log): Promise<void>;
}

/** The option of `App.run` that has the `Parent`. The app may be of another copy of this package. */
export const PARENT = Symbol.for("mortarmq.parent");

export interface SupervisedOptions extends RunOptions {
  [PARENT]?: Parent;
}

/** The variable with a child's `Assignment`. */
export const ASSIGNMENT_VARIABLE = "MORTARMQ_WORKER_PARENT";
/** Marks the supervisor that a `Reloader` has started. Its value is the reloader's pid. */
export const DEV_VARIABLE = "MORTARMQ_WORKER_DEV";
/** A child has one pipe for each direction, so that it can read asynchronously and write synchronously. */
export const INPUT_FD = 3;
export const OUTPUT_FD = 4;
