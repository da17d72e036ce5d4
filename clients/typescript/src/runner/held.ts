/** The jobs that a runner has got without a slot. */

import { covers, HOLD_MS, monotonicMs, pauseOf } from "../dispatcher/protocol.js";
import type { JobFields, JobOrder, Order, Pause, Settlement } from "../dispatcher/protocol.js";

/**
 * Each takes over the slot of a job of its task that ends, so the runner needs no count of its slots.
 * One that must not start is dropped without a report, because the dispatcher releases it at its deadline anyway.
 */
export class HeldJobs {
  readonly #queues = new Map<string, JobOrder[]>();
  /** By the serial of the attempt that has asked for each, with the time after which it covers no held job. */
  readonly #pauses = new Map<number, { pause: Pause; endsAt: number }>();
  #isStopping = false;

  handle(order: Order): void {
    if (order.type === "hold") {
      const queue = this.#queues.get(order.fields.topic);
      if (queue) queue.push(order);
      else this.#queues.set(order.fields.topic, [order]);
    } else if (order.type === "recall") {
      const now = monotonicMs();
      for (const [serial, { endsAt }] of this.#pauses) if (now > endsAt) this.#pauses.delete(serial);
      this.#pauses.set(order.serial, { pause: order.pause, endsAt: now + HOLD_MS });
    } else if (order.type === "stopping") {
      this.#isStopping = true;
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
    for (let job; (job = queue?.shift());) if (this.allows(job)) return job;
    return undefined;
  }

  /** Whether neither its deadline, a stop nor a pause keeps a held job from starting. */
  allows({ fields, startBy = Infinity }: Pick<JobOrder, "fields" | "startBy">): boolean {
    const now = monotonicMs();
    for (const { pause, endsAt } of this.#pauses.values()) if (now <= endsAt && covers(pause, fields)) return false;
    return now <= startBy && !this.#isStopping;
  }
}
