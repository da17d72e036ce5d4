/** What the steps of an attempt need of a leased job, or of a direct call. */

import type { Job } from "../../views.js";
import type { JobHandle, ResultReader } from "../job.js";
import type { Child } from "../producer.js";
import type { ChildOptions } from "../step.js";
import type { RunningJob } from "../task.js";
import type { Storage } from "./saved/index.js";

export interface Start {
  name: string;
  digest: string | undefined;
  child: Child;
  inputs: readonly unknown[];
  options: ChildOptions;
}

/** A signal that a job has got. */
export interface Signal {
  value: unknown;
  /** The saved name of the step that has used it. */
  used_by: string | null;
}

export interface Host extends Storage {
  readonly job: RunningJob;
  /** The application's functions that the attempt calls. */
  readonly functions: readonly object[];
  /** False before and after the task's function, as in middleware. */
  readonly isInFunction: boolean;
  /** Whether the calling code has the job's context, and not that of another job or of none. */
  readonly isCaller: boolean;
  /** Whether a sleep is over as soon as its job runs again. */
  readonly skipsDelays: boolean;
  /** The number of follow-ups that wait for the job's ack. */
  readonly followUps: number;
  /** Stops waiting for the task's function. Absent if the job cannot be suspended, and so saves nothing. */
  readonly leaveFunction?: () => void;
  /** Asks the broker if the lease may have ended, because another run may then have saved further steps. */
  readonly confirmLease?: () => Promise<void> | undefined;
  /** Precedes the function of a step, which an outage must not stop. */
  beginStep?(hasUnsavedWork: () => boolean): void;
  /** Whether the worker is stopping, and has no time left for a step of this length. */
  isOutOfTime(stepMs: number): boolean;
  throwIfStopped(): void;
  /** Ends the requests that are still on their way. */
  close(): void;
  /** Stores children together with the value of their step, and returns their ids. Nothing means that it must be repeated later. */
  start(start: Start): Promise<string[] | undefined>;
  /** @param task That of the job, if it may have a result schema or another app. */
  handleOf(id: string, task?: ResultReader): JobHandle;
  readSignal(name: string): Promise<Signal | undefined>;
  /** Whether every job in the saved value `waiting_for` has ended. It reads none of their results. */
  haveAllEnded(): Promise<boolean>;
  /** As `readStatuses`. A host that cannot suspend waits up to `timeoutMs` for the ends of the jobs. */
  statusesOf(jobs: readonly JobHandle[], timeoutMs: number): Promise<Job[]>;
}
