/** Decides which job loses an attempt when a process ends. There is no I/O here. */

import type { Job, Jobs } from "../dispatcher/jobs.js";
import type { Log } from "../dispatcher/log.js";
import { RELEASE, timeoutReason } from "../dispatcher/protocol.js";
import type { Slots } from "../dispatcher/slots.js";

export interface Death {
  pid: number;
  /** Completes the sentence "its process ...". It is absent if the parent has killed it for a job that did not stop. */
  fault: string | undefined;
  /**
   * The attempt in whose context the process has exited. That is no proof, because another job can fail in a callback of
   * a timer or a connection that this one has created.
   */
  culprit: number | undefined;
}

/** Finishes the jobs of a process that has ended. Only one that is known to be at fault loses an attempt. */
export function blame(jobs: Jobs, slots: Slots, { pid, fault, culprit }: Death, log: Log): void {
  slots.takeOverDeaths();
  const { started } = slots;
  const named = started.find(({ serial }) => serial === culprit);
  const charge = (job: Job, reason: string): void => {
    jobs.suspect(job);
    slots.charge(job, reason);
  };

  const suspects = [];
  for (const job of [...slots.jobs.values()]) {
    const cause = job.interruption?.cause;
    if (!job.isStarted || (cause && cause !== "timeout")) {
      if (fault && cause === "lost" && job === (named ?? job)) jobs.suspect(job);
      slots.finish(job, RELEASE);
    } else if (cause === "timeout") {
      charge(job, timeoutReason(job.task));
    } else if (fault && slots.starts === 1) {
      charge(job, `WorkerLostError: its process ${fault}`);
    } else {
      if (fault ? job === (named ?? job) : job.wasBlocked) suspects.push(job);
      else
        log.warn(`${job.subject} has ended with process ${pid}, and runs again without losing an attempt`, job.fields);
      slots.finish(job, RELEASE);
    }
  }

  for (const job of suspects) {
    jobs.suspect(job);
    log.warn(`${job.subject} has ended with process ${pid}; it loses no attempt, and runs alone next`, job.fields);
  }
}
