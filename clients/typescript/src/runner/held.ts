/** The jobs that a runner has got without a slot. */

import { covers, HOLD_MS, monotonicMs, pauseOf, RELEASE } from "../dispatcher/protocol.js";
import type { JobFields, JobOrder, Order, Pause, Report, Settlement } from "../dispatcher/protocol.js";

/**
 * Each takes over the slot of a job of its task that ends, so the runner needs no count of its slots.
 * One that is late or paused is dropped without a report, because the dispatcher releases it at its deadline anyway.
 */
export class HeldJobs {
  readonly #jobs = new Map<number, JobOrder>();
  /** The serials for each task, oldest first. A serial stays when its job is withdrawn. */
  readonly #queues = new Map<string, number[]>();
  readonly #report: (report: Report) => void;
  /** By the serial of the attempt that has asked for each, with the time after which it covers no held job. */
  readonly #pauses = new Map<number, { pause: Pause; endsAt: number }>();
  #isStopping = false;

  constructor(report: (report: Report) => void) {
    this.#report = report;
  }

  handle(order: Order): void {
    if (order.type === "hold") {
      this.#jobs.set(order.serial, order);
      const queue = this.#queues.get(order.fields.topic);
      if (queue) queue.push(order.serial);
      else this.#queues.set(order.fields.topic, [order.serial]);
    } else if (order.type === "interrupt") {
      this.#withdraw(order.serial);
    } else if (order.type === "recall") {
      const now = monotonicMs();
      for (const [serial, { endsAt }] of this.#pauses) if (now > endsAt) this.#pauses.delete(serial);
      this.#pauses.set(order.serial, { pause: order.pause, endsAt: now + HOLD_MS });
    } else if (order.type === "stopping") {
      this.#isStopping = true;
      for (const serial of this.#jobs.keys()) this.#withdraw(serial);
    }
  }

  /** Precedes the report. Until the dispatcher answers a pause with `recall`, it may send jobs that it covers. */
  recordEnd(serial: number, fields: JobFields, settlement: Settlement): void {
    const pause = pauseOf(fields, settlement);
    if (pause) this.#pauses.set(serial, { pause, endsAt: Infinity });
  }

  /** The job that gets the slot of one that has ended. */
  take(task: string): JobOrder | undefined {
    const queue = this.#queues.get(task);
    for (let serial; (serial = queue?.shift());) {
      const job = this.#jobs.get(serial);
      this.#jobs.delete(serial);
      if (job && this.allows(job)) return job;
    }
    return undefined;
  }

  /** Whether neither its deadline, a stop nor a pause keeps a held job from starting. */
  allows({ fields, startBy = Infinity }: Pick<JobOrder, "fields" | "startBy">): boolean {
    const now = monotonicMs();
    for (const { pause, endsAt } of this.#pauses.values()) if (now <= endsAt && covers(pause, fields)) return false;
    return now <= startBy && !this.#isStopping;
  }

  #withdraw(serial: number): void {
    if (this.#jobs.delete(serial)) this.#report({ type: "finished", serial, settlement: RELEASE });
  }
}
