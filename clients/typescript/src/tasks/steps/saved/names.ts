/** The names under which steps are saved. Those in a round of the loop `LOOP` begin with `$LOOP/`. */

import { AsyncLocalStorage } from "node:async_hooks";

import { sha256 } from "../../key.js";
import { Refusal } from "../refusal.js";

/** The task's function, or one round of a loop. */
export class Scope {
  readonly prefix: string;
  readonly #outer: Scope | undefined;
  /** The children that it has started, and has not seen end. */
  readonly children = new Set<string>();
  /** Whether each of its names belongs to a step, or to `save`. */
  readonly #names = new Map<string, "step" | "save">();
  #hasEnded = false;

  constructor(prefix = "", outer?: Scope) {
    this.prefix = prefix;
    this.#outer = outer;
  }

  /** Code that has lost a race can outlast its round. */
  get hasEnded(): boolean {
    return this.#hasEnded || (this.#outer?.hasEnded ?? false);
  }

  /** The innermost round around the calling code, or else this outermost scope. */
  get current(): Scope {
    const round = rounds.getStore();
    return round && round.#root === this ? round : this;
  }

  get #root(): Scope {
    return this.#outer ? this.#outer.#root : this;
  }

  /** Begins a round of one of its loops. */
  open(loop: string): Scope {
    return new Scope(this.prefixOf(loop), this);
  }

  /** Calls the function of a round. */
  async run(action: () => unknown): Promise<unknown> {
    try {
      return await rounds.run(this, action);
    } finally {
      this.#hasEnded = true;
    }
  }

  /** Checks a name that the function has given, and returns the one that is saved. */
  resolve(name: string): string {
    if (name === "" || /\p{Cc}/u.test(name) || !name.isWellFormed()) {
      throw new Refusal(`the name of a step must be text without control characters, not ${JSON.stringify(name)}`);
    }
    if (name === PROGRESS || name === WAITING_FOR || name.startsWith("$")) {
      throw new Refusal(`the name "${name}" is reserved, so a step cannot have it`);
    }

    const full = this.prefix + name;
    if (Buffer.byteLength(full) > NAME_MAX)
      throw new Refusal(`the name "${full}" exceeds the limit of ${NAME_MAX} bytes`);
    return full;
  }

  has(name: string): boolean {
    return this.#names.has(name);
  }

  claim(name: string, use: "step" | "save"): void {
    const earlier = this.#names.get(name);
    if (earlier === "step" || (earlier && use === "step")) {
      const remedy = "in a loop, add the index to the name, or use step.loop";
      throw new Refusal(`this run uses the name "${name}" twice; ${remedy}`);
    }
    this.#names.set(name, use);
  }

  /** The prefix of the rounds of a loop in this scope. */
  prefixOf(loop: string): string {
    const prefix = `${this.prefix}$${loop}/`;
    if (loop.includes("/")) throw new Refusal(`"${loop}" cannot name a loop, because it has a /`);
    if (Buffer.byteLength(hiddenName(prefix, "order")) <= NAME_MAX) return prefix;
    throw new Refusal(`the names in the loop "${loop}" would exceed the limit of ${NAME_MAX} bytes; shorten its name`);
  }
}

/** The name of a further value that belongs to a step, and is dropped with it. */
export function hiddenName(name: string, suffix: string | number): string {
  const [prefix] = /^(\$[^/]*\/)*/.exec(name) as [string];
  return `${prefix}$${sha256(name).slice(0, 32)}.${suffix}`;
}

/** Whether a resume looks for this name when it reaches a step. */
export function isStepName(name: string): boolean {
  return ![PROGRESS, WAITING_FOR, NEXT_STEP].includes(name) && !/\$[\da-f]{32}\.(\d+|order)$/.test(name);
}

const rounds = new AsyncLocalStorage<Scope>();

export const PROGRESS = "progress";
export const WAITING_FOR = "waiting_for";
export const NEXT_STEP = "$next";
const NAME_MAX = 200;
