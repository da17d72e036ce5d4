/** Turns an input and the options of an enqueue into a job, by the rules of its task. It sends no request. */

import { types } from "node:util";

import { isIntegerIn } from "../checks.js";
import { InvalidRequestError } from "../errors.js";
import { HAS_DATE } from "../message.js";
import { delayUntil } from "../runner/follow-ups.js";
import { checkTags, TAGS_HEADER } from "../tags.js";
import { deriveKey } from "./key.js";
import { hasExclusiveKeys, headersOf, isUnique, type TaskOptions } from "./options.js";
import { bytesAbove, type Codec, type Upload } from "./store/codec.js";
import type { EnqueueOptions } from "./task.js";
import { asMessage } from "./topic.js";

/** A task has its rules from its code, and a remote task from its topic. */
export interface Rules {
  name: string;
  codec: Codec;
  options: TaskOptions;
  /**
   * The digests of the defaults, which a derived key has in place of omitted members. A schema has none to offer: it
   * does not tell a constant from a value that it computes in each call, which would give each job its own key.
   */
  defaults?: Record<string, string>;
  /** The most JSON that the topic of a remote task takes in a job. */
  inlineBytes?: number;
  /** Set for a remote task that no worker has declared yet. */
  isUndeclared?: boolean;
}

/** A symbol, because a message may have no unknown names. */
export const UPLOAD = Symbol("upload");

/** A job that is ready for its request. */
export type Encoded = JobOptions & { value: unknown; [UPLOAD]?: Upload };
type JobOptions = EnqueueOptions & { headers?: Record<string, string> };

export class Encoder {
  readonly rules: Rules;

  constructor(rules: Rules) {
    this.rules = rules;
  }

  /** Whether one of its jobs blocks or supersedes another with the same key. */
  get hasExclusiveKeys(): boolean {
    return hasExclusiveKeys(this.rules.options);
  }

  /** Whether a key has no effect on when its jobs run. */
  get ignoresKeys(): boolean {
    return this.rules.options.fair === false && !this.rules.options.ordered;
  }

  /** The error of a job that would run beside the others although its task is ordered. */
  missingKey({ key }: EnqueueOptions): string | undefined {
    const { name, options } = this.rules;
    if (key || isUnique(options) || !options.ordered) return undefined;
    const remedy = 'pass `{ key }`, or `{ key: "all" }` to run all jobs one at a time';
    return `${name}: a job of an ordered task needs a key; ${remedy}`;
  }

  takes(options: EnqueueOptions): boolean {
    try {
      this.check(options);
      return true;
    } catch {
      return false;
    }
  }

  check(options: EnqueueOptions): void {
    const { runAt, delayMs, priority } = options;
    const { name } = this.rules;
    const { maxPriority = 0, debounceMs } = this.rules.options;

    if (runAt !== undefined && !(types.isDate(runAt) && Number.isFinite(runAt.getTime()))) {
      throw new TypeError("runAt must be a valid Date");
    }
    if (runAt !== undefined && delayMs !== undefined) throw new TypeError("pass runAt or delayMs, not both");
    for (const option of ["delayMs", "ttlMs"] as const) {
      const value = options[option] ?? 0;
      if (value < 0) throw new RangeError(`${option} must be at least 0, not ${value}`);
    }
    if (priority) this.#checkDeclared("priority");
    if (priority !== undefined && !isIntegerIn(priority, 0, maxPriority)) {
      throw new RangeError(`priority must be from 0 to the maxPriority of ${name}, which is ${maxPriority}`);
    }

    if (debounceMs && (runAt ?? delayMs) !== undefined) {
      throw new TypeError(`the debounceMs of ${name} delays each job, so omit delayMs and runAt`);
    }
    this.#checkKeys(options);
    checkTags(options.tags ?? []);
  }

  /** `options` must have passed `check`. */
  encode(payload: unknown, options: EnqueueOptions): Encoded {
    const { name, codec, inlineBytes } = this.rules;
    const jobOptions = this.#jobOptions(options, payload);
    const { json, upload } = codec.pack(payload, jobOptions, inlineBytes);

    // A worker refuses a reference to the values of another app.
    if (inlineBytes !== undefined && (upload ? !codec.isOwnTopic(name) : bytesAbove(payload, inlineBytes))) {
      const problem = `${name}: the input is too large for the broker, and needs the store of the task's workers`;
      const remedy = `Give this app their \`name\` and \`store\`. The topic has inline_bytes=${inlineBytes}.`;
      throw new InvalidRequestError(problem, { code: "TOO_LARGE", remedy });
    }
    return { ...jobOptions, value: asMessage(json), [UPLOAD]: upload };
  }

  /** Adds the key, the delay and the headers that the task implies. */
  #jobOptions({ uniqueKey, tags, ...given }: EnqueueOptions, payload: unknown): JobOptions {
    const { name, options, defaults } = this.rules;
    const problem = this.missingKey(given);
    if (problem) throw new TypeError(problem);

    const key = isUnique(options) ? (uniqueKey ?? deriveKey(name, payload, defaults)) : given.key;
    const tagged = tags?.length ? { [TAGS_HEADER]: JSON.stringify(checkTags(tags)) } : undefined;
    if (!key) return tagged ? { ...given, headers: tagged } : given;
    const headers = { ...headersOf(name, options), ...tagged };
    return { ...given, key, delayMs: given.delayMs ?? options.debounceMs, headers };
  }

  /** Both options set the key of the message, but only `uniqueKey` lets one job supersede another. */
  #checkKeys({ key, uniqueKey }: EnqueueOptions): void {
    const { name, options } = this.rules;
    if (!isUnique(options) && uniqueKey !== undefined) {
      this.#checkDeclared("uniqueKey");
      throw new TypeError(`${name}: uniqueKey has no effect without unique or debounceMs; pass key`);
    }
    if (isUnique(options) && key !== undefined) {
      const remedy = "omit it, or pass `{ uniqueKey }` to supersede jobs whatever their input";
      throw new TypeError(`${name}: a unique or debounced task takes no key; ${remedy}`);
    }
    if (!["string", "undefined"].includes(typeof uniqueKey)) throw new TypeError(`${name}: uniqueKey must be a string`);
    if (uniqueKey === "") throw new RangeError("an empty key supersedes no job; omit it to derive one from the input");
  }

  #checkDeclared(option: string): void {
    if (!this.rules.isUndeclared) return;
    const problem = `no worker has declared the task yet, so it is unknown whether it takes this ${option}`;
    throw new TypeError(`${this.rules.name}: ${problem}; start its worker once, or omit ${option}`);
  }
}

/** Turns `runAt` into the delay from now. */
export function publishOptions<Options extends EnqueueOptions>(options: Options): Omit<Options, "runAt"> {
  if (!("runAt" in options)) return options;
  const { runAt, ...others } = options;
  return runAt ? { ...others, delayMs: delayUntil(runAt), [HAS_DATE]: true } : others;
}
