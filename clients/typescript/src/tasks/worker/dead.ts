/** The `onDead` handlers of a task. A worker runs them as one more task, whose jobs are the dead letters. */

import { nodesOf, type Client } from "../../client/index.js";
import type { Log } from "../../dispatcher/log.js";
import { deadLetterTopicOf, type DeathFields, type TaskInfo } from "../../dispatcher/protocol.js";
import { Reject } from "../../errors.js";
import { Publish } from "../../message.js";
import type { Attempt, Work } from "../../runner/attempt.js";
import { findMistake } from "../../runner/handler.js";
import { persist } from "../../runner/persist.js";
import { JobHandle } from "../job.js";
import { decodeInput } from "../listing.js";
import { GROUP } from "../options.js";
import type { Registry } from "../registry.js";
import type { Context, Definition, RunningJob } from "../task.js";

/** A job that has died. It may have been retried since. */
export interface DeadJob<Input = unknown, Result = unknown> extends JobHandle<Result> {
  /** The name of its task. */
  readonly task: string;
  readonly tags: readonly string[];
  /** The input, as the task's function gets it. */
  readonly input?: Input;
  /** Why `input` is absent. */
  readonly inputError?: string;
  readonly attempts: number;
  readonly reason: DeathFields["reason"];
  /** The first 512 bytes of its last error, of which `status()` has all. Without one, it describes `reason`. */
  readonly error: string;
}

/** The context has the dead job's id, and the attempt, the signal and the steps of the handlers of this death. */
export type DeadHandler<Input = unknown, Result = unknown> = (
  job: DeadJob<Input, Result>,
  context: Context & Pick<RunningJob, "step">,
) => unknown;

export function deadLetterInfo({ name, options, codec }: Definition): TaskInfo {
  const hidesErrors = codec.hidesErrors || undefined;
  return { name: deadLetterTopicOf(name), group: "on_dead", timeoutMs: options.timeoutMs, hidesErrors };
}

export function deadLetterWork(client: Client, registry: Registry, task: Definition, log: Log): Work {
  // The ids of the dead letters whose deaths it has logged. A postponement repeats the first attempt.
  const logged = new Set<string>();

  async function call(attempt: Attempt): Promise<void> {
    const { fields, message } = attempt;
    const death = fields.dead_letter;
    // A failure in another group is no death of the task's job.
    if (death?.group !== GROUP) return;

    const { job_id: id, attempts, reason } = death;
    const cause = UNSEEN_DEATHS[reason];
    const error = cause ?? (death.error || `it was ${reason}`);
    if (cause && fields.attempt === 1 && !logged.has(fields.id)) {
      if (logged.size >= LOGGED_MAX) logged.clear();
      logged.add(fields.id);
      log.death({ topic: task.name, id, attempt: attempts }, cause);
    }

    const persistence = { attempt, nodes: nodesOf(client), log, signal: attempt.signal };
    const input = await persist(persistence, "read its input", () => decodeInput(task, message.value, message));
    const details = { task: task.name, tags: message.tags, ...input, attempts, reason, error };
    const job = Object.assign(new JobHandle(client, id, task), details);
    await callAll(registry.deadHandlersOf(task), job, attempt);
  }
  return { ...deadLetterInfo(task), codec: task.codec, middleware: [], functions: registry.deadHandlersOf(task), call };
}

/** One handler that fails must not keep the others from running. `Reject` counts only if none needs a retry. */
async function callAll(handlers: DeadHandler[], job: DeadJob, attempt: Attempt): Promise<void> {
  const { id, tags } = job;
  const context = { id, tags, attempt: attempt.fields.attempt, signal: attempt.signal, step: attempt.steps };
  const errors = [];
  for (const handler of handlers) {
    context.signal.throwIfAborted();
    const followUps = attempt.followUps?.size ?? 0;
    try {
      checkResult(await handler(job, context));
    } catch (error) {
      // The steps of the next handler do not go past this one's error.
      errors.push(attempt.explain(error));
      attempt.followUps?.truncate(followUps);
    }
  }

  const retried = errors.filter((error) => !(error instanceof Reject));
  if (errors.length > 0) throw (retried.length > 0 ? retried : errors)[0];
}

function checkResult(result: unknown): void {
  if (result instanceof Publish) throw new TypeError("onDead cannot return Publish; use a task's `followUp`");
  const mistake = findMistake(result);
  if (mistake) throw mistake;
}

const LOGGED_MAX = 1024;
/** The causes of the deaths that no worker has asked for, and that therefore none has logged. */
const UNSEEN_DEATHS: Partial<Record<DeathFields["reason"], string>> = {
  lease_expired: "its lease expired, as when its worker is killed",
  consumer_lost: "its consumer was lost",
  ttl: "its TTL has passed",
  overflow: "its queue was full",
};
