/** Sends publishes, and reads where their messages are stored. */

import { warn } from "../checks.js";
import { ConflictError, OutcomeUnknownError } from "../errors.js";
import { encodeBatch, type Outgoing, type Published } from "../message.js";
import type { Nodes } from "../nodes.js";
import { path, send, type Request } from "../request.js";

export interface BatchOptions {
  /** As for one message. It applies to each message without its own, by its index. */
  idempotencyKey?: string;
}

export interface StoredFields {
  messages: { id: string; partition: number; offset: number; deduplicated?: boolean; canceled?: boolean }[];
}

export async function produce(
  nodes: Nodes,
  topic: string,
  messages: readonly Outgoing[],
  identity: string,
  options?: Pick<Request, "headers" | "signal" | "sizeMax">,
): Promise<Published[]> {
  const body = { messages: encodeBatch(messages) };
  const request: Request = { method: "POST", path: path(topic, "produce", "batch"), body, span: { topic }, ...options };
  request.combinable = { kind: "produce", topic, messages: messages.length };
  return locations(topic, await storeOnce(nodes, request, identity));
}

/** Sends a publish. If its outcome is unknown, the error names its idempotency key. */
export async function storeOnce<T>(nodes: Nodes, request: Request, identity: string): Promise<T> {
  try {
    return await send(nodes, request);
  } catch (error) {
    if (!(error instanceof OutcomeUnknownError)) throw error;
    const { problem, code, status, cause } = error;
    const remedy = `It may be stored: publish it again with idempotencyKey ${JSON.stringify(identity)} to store it only once.`;
    const unknown = new OutcomeUnknownError(problem, { code, status, cause, remedy });
    unknown.idempotencyKey = identity;
    throw unknown;
  }
}

/** Converts the response to a publish, and throws if it only repeats canceled jobs. Otherwise the caller needs the ids. */
export function locations(topic: string, { messages }: StoredFields): Published[] {
  const canceled = messages.find((message) => message.canceled);
  if (canceled && messages.every((message) => message.canceled)) {
    const problem = `${topic}: the idempotency key is that of the canceled job ${canceled.id}`;
    throw new ConflictError(problem, { code: "JOB_CONFLICT", remedy: "Nothing will run for it, so use another key." });
  }
  if (canceled) warn(`a batch for ${topic} repeats canceled jobs, such as ${canceled.id}`);

  return messages.map(({ id, partition, offset, deduplicated = false }) => {
    return { id, topic, partition, sequence: offset + 1, deduplicated };
  });
}
