/** The jobs that a task lists. */

import { isError, parseExactly } from "../checks.js";
import type { Client } from "../client/index.js";
import type { JobFilter } from "../client/jobs.js";
import { ForbiddenError } from "../errors.js";
import { isTransient } from "../request.js";
import { readTags, TAGS_HEADER } from "../tags.js";
import type { Job, JobMessage } from "../views.js";
import { findPacked, validate } from "./input.js";
import { JobHandle } from "./job.js";
import { dropUnsetMarks } from "./json.js";
import { GROUP } from "./options.js";
import { Refusal } from "./steps/refusal.js";
import type { Owner } from "./store/codec.js";
import type { Target } from "./task.js";
import { isTopicMissing } from "./topic.js";

/** A job with its input. */
export interface ListedJob<Input = unknown, Result = unknown> extends JobHandle<Result> {
  /** The job's status when it was listed, with the `message` that holds its key and its input as JSON. */
  readonly view: Job;
  /** The name of its task. */
  readonly task: string;
  readonly tags: readonly string[];
  /** The input, as the function gets it. */
  readonly input?: Input;
  /** Why `input` is absent. */
  readonly inputError?: string;
}

export async function* listTaskJobs(client: Client, task: Target, state: JobFilter): AsyncGenerator<ListedJob, void> {
  try {
    for await (const view of client.listJobs(task.name, state, { group: GROUP, includeMessages: true })) {
      yield await listed(client, task, view);
    }
  } catch (error) {
    // A task has no topic until its first job or worker.
    if (!isTopicMissing(error)) throw error;
  }
}

export async function listed(client: Client, task: Decoder, view: Job): Promise<ListedJob> {
  if (!Object.hasOwn(view, "id")) throw new ForbiddenError(`listing the jobs of ${task.name} needs the grant \`read\``);

  const { message } = view;
  const input = message ? await inputOf(task, bytesOf(message), message) : { inputError: "the message is unavailable" };
  const tags = readTags(message?.headers?.find(({ name }) => name === TAGS_HEADER)?.value);
  const details = { view, task: task.name, tags, ...input };
  return Object.assign(new JobHandle(client, view.id, task), details);
}

/** The inputs of the jobs that are pending, delayed or retrying, in the order in which they were stored. */
export async function listWaitingInputs(client: Client, task: Target): Promise<unknown[]> {
  // A job can become due between two lists, and is then in both.
  const jobs = new Map<string, ListedJob>();
  for (const state of ["delayed", "retrying", "pending"] as const) {
    for await (const job of listTaskJobs(client, task, state)) jobs.set(job.id, job);
  }

  return [...jobs.values()].sort(byAge).map(({ id, input, inputError }) => {
    if (inputError !== undefined) throw new Error(`cannot read the job ${id} of ${task.name}: ${inputError}`);
    return input;
  });
}

/** The broker keeps no order among the jobs of one commit, so their payloads give one that a test can rely on. */
function byAge({ view: a }: ListedJob, { view: b }: ListedJob): number {
  if (!a.message || !b.message) return 0;
  return (
    a.message.timestamp_ms - b.message.timestamp_ms ||
    a.message.commit_index - b.message.commit_index ||
    Buffer.compare(bytesOf(a.message), bytesOf(b.message))
  );
}

function bytesOf({ value_base64 }: JobMessage): Buffer {
  return Buffer.from(value_base64, "base64");
}

type Decoder = Pick<Target, "name" | "schema" | "result" | "codec">;
export type Decoded = Pick<ListedJob, "input" | "inputError">;

/** As `decodeInput`, but it throws only in an outage. */
export async function inputOf(task: Decoder, value: Uint8Array, owner: Owner): Promise<Decoded> {
  return decodeInput(task, value, owner).catch((error: unknown) => {
    if (isTransient(error)) throw error;
    return unreadable(error);
  });
}

/**
 * It throws only if the store has failed or is absent. A job from another version of the application must not hide the
 * others.
 */
export async function decodeInput(task: Decoder, value: Uint8Array, owner: Owner): Promise<Decoded> {
  const packed = findPacked(value);
  let text;
  try {
    text = packed ? await task.codec.read(packed, owner) : Buffer.from(value).toString();
    const payload = dropUnsetMarks(parseExactly(text));
    return { input: task.schema ? await validate(task.name, task.schema, payload) : payload };
  } catch (error) {
    if (text === undefined && !(error instanceof Refusal)) throw error;
    return unreadable(error);
  }
}

function unreadable(error: unknown): Decoded {
  return { inputError: isError(error) ? error.message : String(error) };
}
