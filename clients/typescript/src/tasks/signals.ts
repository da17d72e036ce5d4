/** Sends a signal to a job. */

import { isDeepStrictEqual } from "node:util";

import { hasEnded, pathOfId } from "../client/jobs.js";
import { shareClasses } from "../copies.js";
import { InvalidRequestError, JobConflictError, StaleLeaseError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { send } from "../request.js";
import type { Job } from "../views.js";
import { copyForReader, dropUnsetMarks, findExcess } from "./json.js";
import { GROUP } from "./options.js";
import { isPacked, type Codec, type Owner } from "./store/codec.js";

export interface SignalResult<Value = unknown> {
  /** Whether the job has stored this value. It may never wait for it. */
  accepted: boolean;
  /** The value of the first signal with this name, which is the one that the job gets. */
  value: Value;
}

/** No signal has arrived within the `timeoutMs` of `step.waitForSignal`. */
export class SignalTimeoutError extends Error {
  override name = "SignalTimeoutError";
  /** The name of the signal. */
  readonly signal: string;

  constructor(signal: string) {
    super(`the signal "${signal}" has not arrived in time`);
    this.signal = signal;
  }
}

export async function sendSignal(
  nodes: Nodes,
  codec: Codec,
  id: string,
  name: string,
  given: unknown,
): Promise<SignalResult> {
  checkSignalName(name);
  const value = copyForReader(given, "signal");
  const excess = findExcess(value, `the signal "${name}"`, codec.valueMax);
  if (excess) throw new InvalidRequestError(excess);

  const signal = { id, name, value };
  try {
    return await post(nodes, codec, signal, codec.isLarge(value));
  } catch (error) {
    if (!(error instanceof InvalidRequestError && error.problem.includes("inline_bytes"))) throw error;
    // The job's workers have a lower `inlineBytes` than this app.
    if (codec.hasStore) return post(nodes, codec, signal, true);

    const { problem, code, status } = error;
    const remedy = "Give this App the `name` and the `store` of the job's workers.";
    throw new InvalidRequestError(problem, { code, status, remedy });
  }
}

async function post(
  nodes: Nodes,
  codec: Codec,
  { id, name, value }: { id: string; name: string; value: unknown },
  isStored: boolean,
): Promise<SignalResult> {
  const query = { group: GROUP };
  const recipient: Recipient = isStored ? await readRecipient(nodes, codec, id) : { isOpen: true };
  const { json, upload } = codec.pack(value, recipient, isStored ? 0 : undefined);
  // The key of an ended job may have been erased. The reference alone lets the broker recognize a repeat.
  if (upload && recipient.isOpen) await codec.put([upload]);

  const path = `${pathOfSignals(id)}/${encodeURIComponent(name)}`;
  // The body can be any JSON value.
  const body = { toJSON: () => json };
  const { accepted, value: winner } = await send<SignalResult>(nodes, {
    method: "POST",
    path,
    query,
    body,
    onRounded: JSON.stringify,
  }).catch(explainConflict);
  if (accepted) return { accepted, value };

  // Equal values have different references if their JSON differs, as in the order of its names.
  const first = isPacked(winner) ? await codec.unpack(winner) : winner;
  dropUnsetMarks(first);
  return { accepted: isDeepStrictEqual(first, value), value: first };
}

interface Recipient extends Owner {
  /** Whether the job can still take a signal. */
  isOpen: boolean;
}

async function readRecipient(nodes: Nodes, codec: Codec, id: string): Promise<Recipient> {
  const query = { group: GROUP };
  const job = await send<Job>(nodes, { method: "GET", path: pathOfId(id), query, onRounded: JSON.stringify });
  // A worker refuses a reference to the values of another app, so such a signal would make the job dead.
  if (!codec.isOwnTopic(job.topic)) {
    const problem = `the signal would go to this app's store, but the job ${id} of ${job.topic} belongs to another app`;
    throw new InvalidRequestError(problem, { remedy: "Send it from an App with that app's name and store." });
  }

  const isOpen = job.state_name === "dead" || !hasEnded(job);
  try {
    const { key } = await send<Owner>(nodes, { method: "GET", path: `${pathOfId(id)}/key`, query });
    return { key, isOpen };
  } catch (error) {
    // Retention has removed its message.
    if (error instanceof StaleLeaseError && !isOpen) return { isOpen };
    throw error;
  }
}

function explainConflict(error: unknown): never {
  if (!(error instanceof JobConflictError)) throw error;
  const { problem, code, status, job } = error;
  throw new JobConflictError(problem, { code, status, job, remedy: "A job that has ended takes no signal." });
}

export function checkSignalName(name: unknown, Failure: new (text: string) => Error = RangeError): void {
  if (typeof name !== "string") throw new TypeError(`the name of a signal must be a string, not ${typeof name}`);
  // URL parsers remove the segments "." and "..".
  if (!/^\.{0,2}$|\p{Cc}/u.test(name) && name.isWellFormed() && Buffer.byteLength(name) <= NAME_MAX) return;

  const rule = `1 to ${NAME_MAX} bytes without control characters, and be neither "." nor ".."`;
  throw new Failure(`the name of a signal must have ${rule}, not ${JSON.stringify(name.slice(0, NAME_MAX))}`);
}

export function pathOfSignals(id: string): string {
  return `${pathOfId(id)}/signals`;
}

const NAME_MAX = 200;

shareClasses({ SignalTimeoutError });
