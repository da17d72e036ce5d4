/** Saves what a job emits: the first value at once, and the later ones in batches. */

import { shared } from "../../copies.js";
import { copyForReader, VALUE_MAX } from "../json.js";
import { currentBranch } from "./failures.js";
import type { Host } from "./host.js";
import { Refusal } from "./refusal.js";
import type { SavedValues } from "./saved/index.js";
import type { Emitted } from "./saved/pending.js";
import { isUnder } from "./stack.js";

/** The function of a `run` step, or a job without steps. */
export interface Emitter {
  name: string | null;
  /** Absent until it emits or ends. */
  output?: "open" | "truncated" | "ended" | "void";
  /** Set once the function of another step has run beside its own. */
  hasOverlapped?: true;
  /** Set once its function has called `save`. */
  hasCursor?: true;
  /** Set if it may lack output, so that its value must not be saved. */
  refusal?: Refusal;
}

export class Output {
  /** Whether the job waits for the save of its last output. */
  isDraining = false;
  readonly #saved: SavedValues;
  readonly #host: Pick<Host, "throwIfStopped" | "isCaller">;
  readonly #job: Emitter = { name: null };
  /** The steps whose functions are running. */
  readonly #running = new Set<Emitter>();
  #hasSteps = false;
  /** What no save takes along yet. */
  #held: Emitted[] = [];
  /** The size of all its values. */
  #bytes = 0;
  /** The bytes that the broker may not have, and those of them for which a save is waiting. */
  #unsent = 0;
  #saving = 0;
  #isFull = false;
  #hasFailed = false;
  #isClosed = false;
  /** Set from a save until the end of the pause that follows it. */
  #isStreaming = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(saved: SavedValues, host: Pick<Host, "throwIfStopped" | "isCaller">) {
    this.#saved = saved;
    this.#host = host;
  }

  /** It stays set after a refused save, so that `drain` fails the attempt. */
  get hasUnsent(): boolean {
    return this.#unsent > 0 || this.#hasFailed;
  }

  /**
   * Whether the caller belongs to the step whose context it has. A reused connection or a queue calls back in the
   * context of the code that has started it, so beside other steps, only what the function itself awaits counts.
   */
  isCalledBy(step: Emitter): boolean {
    return this.#running.has(step) && (!step.hasOverlapped || isUnder("awaitFunctionOfStep"));
  }

  /**
   * Returns the emitter of a value whose caller names none, or nothing if it is dropped, or else a refusal.
   *
   * @param context The step of this job in whose context the caller runs.
   */
  emitterFor(context: Emitter | undefined): Emitter | Refusal | undefined {
    if (this.#isClosed) return undefined;
    if (!this.#hasSteps) return this.#job;
    if (context && this.isCalledBy(context)) return context;
    if (!context && this.#host.isCaller && (this.#running.size === 0 || isAwaited())) return this.#job;
    if (this.#running.size === 0) return undefined;

    const problem = "step.emit cannot tell to which step a value belongs";
    const refusal = new Refusal(`${problem}; use the step's own emit: begin its function with const { emit } = step`);
    for (const step of this.#running) step.refusal = refusal;
    return refusal;
  }

  /** A late value is dropped, because an exception in a leftover timer would crash the process. */
  emit(value: unknown, emitter: Emitter): void {
    if (this.#isClosed || emitter.output === "ended" || emitter.output === "void" || !this.#mayEmit()) return;
    if (emitter === this.#job && this.#hasSteps) throw outsideStep();
    if (emitter.hasCursor) throw refuseCursor(emitter);
    const text = encode(value);
    const bytes = Buffer.byteLength(text);
    if (bytes > VALUE_MAX) {
      throw new Refusal(`the emitted value has ${bytes} bytes of JSON, and the limit is ${VALUE_MAX}`);
    }

    emitter.output ??= "open";
    if (this.#isFull || emitter.output === "truncated") return;
    const hasRoom = totals.unsent + bytes <= UNSENT_MAX;
    if (hasRoom) {
      this.#hold({ step: emitter.name, text }, bytes);
      this.#bytes += bytes;
      this.#isFull = this.#saved.outputBytes + this.#bytes > OUTPUT_MAX;
    }
    if (hasRoom && !this.#isFull) return;

    emitter.output = "truncated";
    this.#hold({ step: emitter.name, mark: "truncated" });
  }

  /** Precedes each step, cursor and loop. Returns the error if the job has emitted as one without steps. */
  noteStep(): Refusal | undefined {
    this.#hasSteps = true;
    return this.#job.output && outsideStep();
  }

  /** Precedes a `save` in the function of this step. */
  noteCursor(step: Emitter): void {
    step.hasCursor = true;
    if (step.output && this.#running.has(step)) throw refuseCursor(step);
  }

  /** Precedes the function of a step. */
  begin(step: Emitter): void {
    const [first] = this.#running;
    if (first) first.hasOverlapped = step.hasOverlapped = true;
    this.#running.add(step);
  }

  /** Follows the function of a step that has succeeded. The save of its value takes its output along. */
  end(step: Emitter): void {
    this.#running.delete(step);
    if (step.output) this.#release();
    step.output = "ended";
  }

  /** Follows the function of a step that has failed. The end of a round must not overtake its reset. */
  discard(step: Emitter): Promise<void> | undefined {
    const hasEmitted = step.output !== undefined;
    this.#running.delete(step);
    step.output = "void";
    if (!hasEmitted) return undefined;

    this.#hold({ step: step.name, mark: "reset" });
    // The next save gets the error.
    return this.#save().catch(() => undefined);
  }

  /** Resolves when the broker has everything. */
  async drain(): Promise<void> {
    this.isDraining = true;
    try {
      await this.#save();
    } finally {
      this.isDraining = false;
    }
  }

  /** Drops all later values, and ends the pause. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    this.#stopStreaming();
  }

  /** Ends the loop of a stopped job that ignores its signal. In a callback that nothing awaits, that would be a crash. */
  #mayEmit(): boolean {
    try {
      this.#host.throwIfStopped();
      return true;
    } catch (error) {
      if (isAwaited()) throw error;
      return false;
    }
  }

  #hold(emitted: Emitted, bytes = 1): void {
    this.#held.push(emitted);
    this.#unsent += bytes;
    totals.unsent += bytes;
    if (this.#isStreaming) return;

    this.#isStreaming = true;
    totals.streams++;
    void this.#stream();
  }

  readonly #stream = async (): Promise<void> => {
    if (this.#unsent === 0) {
      this.#stopStreaming();
      return;
    }

    // A refused lease has stopped the job, and the next save gets any other error.
    await this.#save().catch(() => undefined);
    if (this.#isClosed) return;
    const intervalMs = Math.max(INTERVAL_MIN_MS, INTERVAL_PER_STREAM_MS * totals.streams);
    this.#timer = setTimeout(() => void this.#stream(), intervalMs);
  };

  #stopStreaming(): void {
    if (this.#isStreaming) totals.streams--;
    this.#isStreaming = false;
  }

  async #save(): Promise<void> {
    this.#release();
    const bytes = this.#unsent - this.#saving;
    this.#saving += bytes;
    try {
      await this.#saved.flush();
    } catch (error) {
      this.#hasFailed = true;
      throw error;
    } finally {
      this.#saving -= bytes;
      this.#unsent -= bytes;
      totals.unsent -= bytes;
    }
  }

  #release(): void {
    if (this.#held.length > 0) this.#saved.addOutput(this.#held);
    this.#held = [];
  }
}

/** False in a plain callback, where an exception would crash the process. */
export function isAwaited(): boolean {
  return currentBranch().length > 0;
}

function refuseCursor(step: Emitter): Refusal {
  const problem = `the step "${step.name}" cannot both emit and save a cursor`;
  const reason = "because a resume would discard its output before the cursor";
  return (step.refusal = new Refusal(`${problem}, ${reason}; use step.loop, or one step per page`));
}

function encode(value: unknown): string {
  try {
    return JSON.stringify(copyForReader(value, "value"));
  } catch (error) {
    throw new Refusal(`a value cannot be emitted: ${(error as Error).message}`);
  }
}

function outsideStep(): Refusal {
  return new Refusal(
    "a job with steps can emit only in the function of a `run` step, because each resume would repeat it",
  );
}

/** Of all jobs of the process. */
const totals = shared("output", () => ({ streams: 0, unsent: 0 }));

/** The broker's limit on the output of a job. */
const OUTPUT_MAX = 16 * 2 ** 20;
/** Bounds the memory of a process while the broker cannot keep up. */
const UNSENT_MAX = 64 * 2 ** 20;
const INTERVAL_MIN_MS = 50;
/** Keeps a process at about 200 saves a second, however many of its jobs stream. */
const INTERVAL_PER_STREAM_MS = 5;
