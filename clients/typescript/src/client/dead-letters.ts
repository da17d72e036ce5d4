/** The arguments and requests of the calls on dead letters. */

import { checkNames, warn } from "../checks.js";
import { RefusedError } from "../errors.js";
import { Message, type DeadLetter, type MessageFields } from "../message.js";
import type { Nodes } from "../nodes.js";
import { path, type Request } from "../request.js";
import { readMessages, type PeekOptions } from "./pages.js";

/** Selects dead letters. Without any field, it selects all. */
export interface Selection {
  partition?: number;
  /** The sequences of the dead letters, not of the jobs that failed. `retry` takes a job. */
  sequences?: number[];
  reason?: "nacked" | "lease_expired" | "consumer_lost" | "rejected" | "ttl" | "overflow";
  limit?: number;
  /** Dead letters per second. */
  rate?: number;
  /** How long to wait for a group that is full. */
  waitMs?: number;
  dryRun?: boolean;
}

interface DeadLetterFields extends Pick<DeadLetter, "reason" | "error" | "attempts"> {
  job_id?: string | null;
  message: MessageFields;
  origin: { path: string; partition: number; sequence: number };
  state_name: string;
}

interface DeadLetterPage {
  dead_letters: DeadLetterFields[];
  dead_letter_queue?: string;
}

export async function listDeadLetters(nodes: Nodes, topic: string, options: PeekOptions): Promise<DeadLetter[]> {
  let target: string | undefined;
  const found = await readMessages(nodes, topic, "dlq", options, (body: DeadLetterPage) => {
    target = body.dead_letter_queue;
    // Without the states, the list would be empty as if all were well.
    if (body.dead_letters.some(({ state_name }) => !state_name)) {
      throw new RefusedError("the broker is older than this client; upgrade the brokers first");
    }

    const unsettled = body.dead_letters.filter(({ state_name }) => UNSETTLED.includes(state_name));
    return { items: unsettled.map(deadLetter), last: body.dead_letters.at(-1)?.message };
  });

  if (target) warn(`${topic}/default: a redrive policy moves its dead letters to the topic ${target}; read them there`);
  return found;
}

export function settleRequest(topic: string, action: "redrive" | "purge", selection: Selection): Request {
  checkNames(selection, ["partition", "sequences", "reason", "limit", "rate", "waitMs", "dryRun"], "the selection");
  const { waitMs, dryRun, ...others } = selection;
  const body = { wait_ms: waitMs, dry_run: dryRun, ...others, action };
  return { method: "POST", path: path(topic, "dlq"), body, isRepeatable: false, waitMs: Infinity };
}

function deadLetter({ job_id, message, origin, reason, error, attempts }: DeadLetterFields): DeadLetter {
  const { partition, sequence } = origin;
  const group = origin.path.slice(origin.path.indexOf("/") + 1);
  const jobId = job_id ?? undefined;
  return { jobId, message: new Message(message), group, partition, sequence, reason, error, attempts };
}

const UNSETTLED = ["pending", "delayed", "retrying", "running"];
