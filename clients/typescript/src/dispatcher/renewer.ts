/** Renews the leases of a dispatcher, and stops the jobs whose leases are lost or canceled. */

import { BATCH_MAX, LEASE_MIN_MS } from "../request.js";
import type { Standby } from "../standby/index.js";
import type { Job, Jobs } from "./jobs.js";
import type { Log } from "./log.js";
import type { Interruption } from "./protocol.js";
import { isOutageOfRoute, isTemporary, type Outcome, type WorkRoute } from "./route.js";

export interface RenewerOptions {
  /** The client's limit on a request. */
  timeoutMs: number;
  log: Log;
  signal: AbortSignal;
  standby: Standby | undefined;
  interrupt: (job: Job, cause: Interruption) => void;
}

export class Renewer {
  readonly #jobs: Jobs;
  readonly #route: WorkRoute;
  readonly #options: RenewerOptions;

  constructor(jobs: Jobs, route: WorkRoute, options: RenewerOptions) {
    this.#jobs = jobs;
    this.#route = route;
    this.#options = options;
  }

  get shortestLeaseMs(): number {
    let shortest = Infinity;
    for (const { fields } of this.#jobs.held) shortest = Math.min(shortest, fields.lease_ms);
    return Math.max(shortest, LEASE_MIN_MS);
  }

  /** Renews the leases that have used a third of their length, of the tasks that are available or of the others. */
  async renew({ isUnavailable }: { isUnavailable: boolean }): Promise<void> {
    const now = performance.now();
    const due = [...this.#jobs.held].filter(
      (job) =>
        job.isRenewed && job.task.isUnavailable === isUnavailable && job.deadline < now + (job.fields.lease_ms * 2) / 3,
    );

    const requests = [];
    while (due.length > 0) requests.push(this.#extend(due.splice(0, BATCH_MAX)));
    await Promise.all(requests);
  }

  /**
   * Stops the jobs whose leases may have ended, since a worker cannot tell a network partition from an outage.
   * No outage expires a lease, so a job in a step has lost its lease only when the broker says so.
   */
  expire(now: number): void {
    const expired = [...this.#jobs.held].filter((job) => job.deadline < now && !job.isInStep);
    this.#lose(expired, "they were not renewed in time");
  }

  warnOfLoss(jobs: Job[], cause: string): void {
    const { log, standby } = this.#options;
    for (const task of new Set(jobs.map((job) => job.task))) {
      const lost = jobs.filter((job) => job.task === task);
      const problem = `lost ${lost.length} leases: ${cause}${standby?.isPolling && !task.isPlain ? REMEDY : ""}`;
      log.warn(`mortarmq ${task.name}/${task.group}: ${problem}`, lost.length === 1 ? lost[0]?.fields : undefined);
    }
  }

  async #extend(batch: Job[]): Promise<void> {
    const { timeoutMs, signal } = this.#options;
    const sentAt = performance.now();

    let outcomes: Outcome[];
    try {
      outcomes = await this.#route.renew(batch, Math.min(this.shortestLeaseMs, timeoutMs), signal);
    } catch (error) {
      if (!isOutageOfRoute(error)) throw error;
      // `expire` deals with leases that cannot be renewed.
      for (const { task } of batch) task.isUnavailable = true;
      return;
    }

    const ended = [];
    for (const [index, job] of batch.entries()) {
      const outcome = outcomes[index] as Outcome;
      job.task.isUnavailable = isTemporary(outcome);
      if (outcome.canceled) this.#cancel(job);

      if (outcome.status === 204) job.deadline = Math.max(job.deadline, sentAt + job.fields.lease_ms);
      else if (!isTemporary(outcome)) ended.push(job);
      // The broker would refuse the writes, but on a full disk it does not say so.
      if (outcome.canceled || ended.at(-1) === job) this.#jobs.recordWrite(job, { isStored: false });
    }
    for (const job of ended) job.stopRenewing();
    this.#lose(ended, "the broker has ended them");
  }

  #cancel(job: Job): void {
    if (job.isDecided || job.interruption) return;
    this.#options.log.warn(`${job.subject} was canceled, and is told to stop`, job.fields);
    this.#options.interrupt(job, "canceled");
  }

  #lose(jobs: Job[], cause: string): void {
    const lost = jobs.filter((job) => !job.isDecided && !job.interruption);
    this.warnOfLoss(lost, cause);
    for (const job of lost) this.#options.interrupt(job, "lost");
  }
}

const REMEDY = "; to let a job block the event loop for longer, raise the task's timeoutMs";
