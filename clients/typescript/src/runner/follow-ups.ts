/** The jobs that an attempt enqueues in the commit of its ack. */

import type { Upload } from "../tasks/store/codec.js";

/** The task that gets the follow-ups. */
export interface Target {
  readonly name: string;
  /** Creates its topic again, after a commit has found it deleted. */
  reopen(): Promise<unknown>;
  /** Stores inputs in the store of its app. */
  put(uploads: Upload[]): Promise<void>;
}

export interface FollowUp {
  /** An element of a batch produce. */
  message: object;
  /** Its delay is known only at the commit. */
  runAt: Date | undefined;
  upload: Upload | undefined;
}

export class FollowUps {
  #target: Target | undefined;
  /** In the order of the calls. A call that nobody awaits may still be validating its input. */
  readonly #jobs = new Set<Promise<FollowUp>>();

  get size(): number {
    return this.#jobs.size;
  }

  /** Absent while there is no follow-up. */
  get target(): Target | undefined {
    return this.#jobs.size > 0 ? this.#target : undefined;
  }

  async add(target: Target, encode: () => Promise<FollowUp>): Promise<void> {
    const { name } = this.target ?? target;
    if (name !== target.name) {
      throw new TypeError(
        `a job's follow-ups must be of one task, and this job has some of ${name}, not ${target.name}`,
      );
    }
    if (this.#jobs.size >= FOLLOW_UPS_MAX) {
      throw new RangeError(`a job can have up to ${FOLLOW_UPS_MAX} follow-ups; let each of them enqueue further ones`);
    }

    const job = encode();
    this.#target = target;
    this.#jobs.add(job);
    try {
      await job;
    } catch (error) {
      this.#jobs.delete(job);
      throw error;
    }
  }

  /** Drops all but the first `size`. */
  truncate(size: number): void {
    for (const job of [...this.#jobs].slice(size)) this.#jobs.delete(job);
  }

  async uploads(): Promise<Upload[]> {
    return (await Promise.all(this.#jobs)).flatMap(({ upload }) => upload ?? []);
  }

  /** The messages of a transaction that is sent now. */
  async messages(): Promise<object[]> {
    const jobs = await Promise.all(this.#jobs);
    return jobs.map(({ message, runAt }) => (runAt ? { ...message, delay_ms: delayUntil(runAt) } : message));
  }
}

export function delayUntil(time: Date): number {
  return Math.max(time.getTime() - Date.now(), 0);
}

/** The broker's limit on the messages of a transaction. */
const FOLLOW_UPS_MAX = 1000;
