/** Stores the finished work that jobs have left behind, because they were stopped or their process has ended. */

import { MortarMQError, StaleLeaseError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { isTransient, send } from "../request.js";
import type { Job, Jobs } from "./jobs.js";
import type { Log } from "./log.js";
import type { Write } from "./protocol.js";

export class Writer {
  /** Set when the grace period is over. A broker that responds must then get the release, or the job loses an attempt. */
  isHurried = false;
  readonly #nodes: Nodes;
  readonly #jobs: Jobs;
  readonly #log: Log;

  constructor(nodes: Nodes, jobs: Jobs, log: Log) {
    this.#nodes = nodes;
    this.#jobs = jobs;
    this.#log = log;
  }

  /** Makes one failing request for each task at most. */
  async storeAll(signal: AbortSignal): Promise<void> {
    const failing = new Set<string>();
    for (const job of [...this.#jobs.writing]) {
      for (let write; !failing.has(job.task.name) && (write = job.writes[0]);) {
        const isStored = await this.#store(job, write, signal);
        if (isStored === undefined) failing.add(job.task.name);
        else this.#jobs.recordWrite(job, { isStored });
      }
    }
  }

  warnOfLoss({ subject, fields, writes }: Job, cause: string): void {
    const names = writes.flatMap(({ body }) => Object.keys((body as { values?: object }).values ?? {}));
    const steps = [...new Set(names)].filter((name) => !NO_STEP.test(name)).map((name) => `the step "${name}"`);
    const problem = `may repeat ${steps.join(", ") || "itself"}, because its finished work is not stored`;
    this.#log.warn(`${subject} ${problem}: ${cause}`, fields);
  }

  /** Returns nothing if the write must be repeated. */
  async #store(job: Job, write: Write, signal: AbortSignal): Promise<boolean | undefined> {
    try {
      await send(this.#nodes, { ...write, method: "POST", signal, hasConnected: true, isSingleAttempt: true });
      return true;
    } catch (error) {
      if (!(error instanceof MortarMQError)) throw error;
      const { code, problem } = error;
      const isAcked = error instanceof StaleLeaseError && error.acked;
      if (isTransient(error) && !(code && this.isHurried)) return undefined;

      if (!isAcked) this.warnOfLoss(job, problem);
      return false;
    }
  }
}

/** The names of the values that steps save beside their own. */
const NO_STEP = /^(progress|waiting_for|(.*\/)?\$[^/]*)$/;
