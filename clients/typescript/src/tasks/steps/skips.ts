/**
 * Notices a step that a resume skips, because it follows the `save` of its page's cursor.
 *
 * The first step after a save either ends that page or begins the next, and only a resume shows which. Its name is
 * therefore saved, unless the run has already made the same call ahead of its first save.
 */

import { Refusal } from "./refusal.js";
import type { SavedValues } from "./saved/index.js";
import { NEXT_STEP, type Scope } from "./saved/names.js";

type Next = [cursor: string, step: string] | null;

export class Skips {
  /** Whether the page before the last save has ended at its own. Until then, a stop waits for the next step. */
  mayEndPage = false;
  isUnflushed = false;
  readonly #saved: SavedValues;
  readonly #names: Scope;
  /** The saved names of a cursor, and of the step that has followed its last save. */
  #next: Next | undefined;
  /** Those of the steps between the first use of a cursor and the first save. */
  readonly #firstCalls = new Set<string>();
  #hasSaved = false;
  /** The last one that was saved, until a step follows. */
  #cursor: string | undefined;

  constructor(saved: SavedValues, names: Scope) {
    this.#saved = saved;
    this.#names = names;
  }

  /** Precedes each use of a cursor. */
  async read(): Promise<void> {
    if (this.#next !== undefined) return;
    await this.#saved.fetch(NEXT_STEP);
    this.#next = (this.#saved.get(NEXT_STEP) ?? null) as Next;
  }

  /** @param cursor Is omitted inside the function of a step. */
  save(cursor: string | undefined): void {
    this.mayEndPage = this.#hasSaved && !this.#next;
    if (this.#next && this.#names.has(this.#next[1])) this.#set(null);
    if (cursor !== undefined) [this.#hasSaved, this.#cursor] = [true, cursor];
  }

  /** Identifies the lines that are calling a step, if that matters. */
  currentCall(): string | undefined {
    if (this.#next === undefined || (this.#hasSaved && this.#cursor === undefined)) return undefined;
    const { stackTraceLimit } = Error;
    Error.stackTraceLimit = FRAMES_MAX;
    const lines = new Error().stack?.split("\n");
    Error.stackTraceLimit = stackTraceLimit;
    return lines?.filter((it) => !it.includes("node:")).join();
  }

  begin(name: string, call: string, isNew: boolean): void {
    const cursor = this.#cursor;
    this.#cursor = undefined;
    if (!this.#hasSaved) this.#firstCalls.add(call);
    if (cursor === undefined || !isNew || this.#firstCalls.has(call)) return;

    const refusal = this.findRefusal();
    if (refusal) throw refusal;
    this.#set([cursor, name]);
    this.isUnflushed = true;
  }

  flush(): Promise<void> {
    this.isUnflushed = false;
    return this.#saved.flush();
  }

  /** Refuses the job only once, because a deploy may have removed the step. */
  findRefusal(): Refusal | undefined {
    if (!this.#next || this.#names.has(this.#next[1])) return undefined;
    const [cursor, name] = this.#next;
    this.#set(null);
    const problem = `the cursor "${cursor}" skips the step "${name}", which followed its save`;
    return new Refusal(`${problem}; save a cursor after the steps of its page. A retry goes on without that step`);
  }

  #set(next: Next): void {
    this.#next = next;
    this.#saved.set(NEXT_STEP, next);
  }
}

const FRAMES_MAX = 16;
