/** What the steps `start` and `map` check and add before they enqueue children. */

import { createHash } from "node:crypto";

import { copyAsJson } from "../json.js";
import { canonical, sha256 } from "../key.js";
import { BATCH_MAX, type Child } from "../producer.js";
import { BATCH_BYTES_MAX } from "../../request.js";
import { Refusal } from "./refusal.js";

export function checkCount(name: string, items: readonly unknown[]): void {
  if (items.length <= BATCH_MAX) return;
  throw new Refusal(`the step "${name}" has more than ${BATCH_MAX} jobs; let each child start a part of them`);
}

/** Identifies the inputs of a step. It calls no schema, which could judge a saved step by the time of its resume. */
export function digestOf(name: string, inputs: readonly unknown[], { codec }: Child): string {
  const hash = createHash("sha256").update("[");
  let bytes = 0;
  for (const [index, input = {}] of inputs.entries()) {
    const text = textOf(name, input);
    bytes += Buffer.byteLength(text);
    // With a store, only the request shows how much is left of the inputs.
    if (bytes > BATCH_BYTES_MAX && !codec.hasStore) {
      throw new Refusal(`the inputs of the step "${name}" exceed 16 MiB; pass references, or give the app a store`);
    }
    hash.update(index > 0 ? `,${text}` : text);
  }
  return hash.update("]").digest("hex").slice(0, 32);
}

function textOf(name: string, input: unknown): string {
  try {
    return canonical(
      copyAsJson(input, "input", (value) => value.toJSON()),
      String,
    );
  } catch (error) {
    throw new Refusal(`the inputs of the step "${name}" cannot be sent: ${(error as Error).message}`);
  }
}

/** Stands for a job of a unique or ordered task in the header `ANCESTORS` of its descendants. */
export function ancestorOf(topic: string, key: string): string {
  return sha256(`${topic}\n${key}`).slice(0, 16);
}

export const ANCESTORS = "mortarmq-ancestors";
