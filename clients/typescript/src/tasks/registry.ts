/** Everything that the code of an app has registered, as its workers read it. */

import { warn } from "../checks.js";
import { shared } from "../copies.js";
import type { Middleware } from "../runner/middleware.js";
import { Codec, type StoreOptions } from "./store/codec.js";
import type { Definition, Target } from "./task.js";
import type { DeadHandler } from "./worker/dead.js";

export type Hook = () => unknown;

/** By the wrappers that must know when they become the function of a task, which they may refuse. */
export const onDeclare = shared("onDeclare", () => new WeakMap<object, (task: string) => void>());

export class Registry {
  readonly name: string | undefined;
  /** Whether the name was omitted, which only one project on a local broker may do. */
  readonly isLocalOnly: boolean;
  readonly codec: Codec;
  /** By the names of their topics. */
  readonly tasks = new Map<string, Definition>();
  /** Apart from `tasks`, so that no worker serves or declares them. */
  readonly remotes = new Map<string, Target>();
  readonly middleware: Middleware[] = [];
  readonly startHooks: Hook[] = [];
  readonly stopHooks: Hook[] = [];
  readonly deadHandlers: DeadHandler[] = [];
  /** The workers that are running, each with its option `tasks` and the tasks that it serves. */
  readonly workers = new Set<{ tasks?: readonly string[]; served: Definition[] }>();
  /** The jobs that a drain has suspended in a wait for other jobs, or for a signal without a timeout, by their ids. */
  readonly waits = new Map<string, { group: string; isForSignal: boolean }>();

  constructor(given: unknown, options: StoreOptions) {
    const name = given ?? undefined;
    if (name !== undefined && !(typeof name === "string" && NAME.test(name))) {
      const rule = 'up to 64 letters, digits, "_" and "-", with single dots between them';
      throw new TypeError(`the name of an app must be ${rule}, not ${JSON.stringify(name)}`);
    }
    this.name = name;
    this.isLocalOnly = given === undefined;
    this.codec = new Codec(name, options, this.tasks);
  }

  topicOf(task: string): string {
    return this.name === undefined ? task : `${this.name}.${task}`;
  }

  /** A task or a remote task. */
  find(topic: string): Target | undefined {
    return this.tasks.get(topic) ?? this.remotes.get(topic);
  }

  addRemote(task: Target): void {
    this.#checkNew(task);
    this.remotes.set(task.name, task);
  }

  add(task: Definition): void {
    this.#checkNew(task);
    onDeclare.get(task.handler)?.(task.name);
    if (this.workers.values().some(({ tasks }) => !tasks)) {
      warn(`the task ${task.name} is not served, because the worker has already started`);
    }
    this.tasks.set(task.name, task);
  }

  /** Returns the function that is the only argument of a method. Without a `task`, the method applies to all. */
  accept(method: "use" | "onStart" | "onStop" | "onDead", args: unknown[], task?: Definition): unknown {
    if (args.length !== 1 || typeof args[0] !== "function") throw new TypeError(`${method} takes one function`);
    if (method === "onStart" && this.workers.size > 0) {
      warn(`${method} may have no effect, because the worker has already started`);
    }
    if (method === "onDead" && this.workers.values().some(({ served }) => !task || served.includes(task))) {
      throw new Error("onDead would have no effect on the running worker; use it when the app is imported");
    }
    return args[0];
  }

  /** Finds tasks by their names, with or without that of the app. */
  select(names: readonly string[] = [...this.tasks.keys()]): Definition[] {
    if (!Array.isArray(names)) throw new TypeError("tasks must be an array of names");
    if (names.length === 0) throw new TypeError("there is no task to serve");

    const tasks = names.map((name: string) => {
      const task = this.tasks.get(name) ?? this.tasks.get(this.topicOf(name));
      if (task) return task;
      if (this.find(name) ?? this.find(this.topicOf(name))) {
        throw new TypeError(`${name} is a remote task, so no worker of this program can serve it`);
      }
      throw new TypeError(`unknown task ${JSON.stringify(name)}; expected one of ${[...this.tasks.keys()].join(", ")}`);
    });
    return [...new Set(tasks)];
  }

  /** The functions that run when a job of a task dies, in order. */
  deadHandlersOf(task: Definition): DeadHandler[] {
    return [...task.deadHandlers, ...this.deadHandlers];
  }

  #checkNew({ name }: Target): void {
    if (this.find(name)) throw new TypeError(`the app already has a task named ${name}`);
  }
}

/** As in the Python client, so that a service in either language can join an app. */
const NAME = /^(?=.{1,64}$)[\w-]+(\.[\w-]+)*$/;
