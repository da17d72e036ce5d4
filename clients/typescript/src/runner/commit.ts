/** Acks a job and stores the jobs that it has produced, in one commit. */

import { ACK, RELEASE, subjectOf, type Settlement } from "../dispatcher/protocol.js";
import { encodeBatch, Publish } from "../message.js";
import { transaction } from "../request.js";
import { isTopicMissing } from "../tasks/topic.js";
import { waitForBroker } from "./broker-wait.js";
import type { FollowUps } from "./follow-ups.js";
import { persist, type Persistence } from "./persist.js";
import { settleResult } from "./settlement.js";
import { transact } from "./transaction.js";

/** What a transaction stores. */
export interface Output {
  topic: string;
  messages: object[];
  /** Has the job's result. */
  ack: Settlement;
  /** Creates the topic again if it was deleted. */
  reopen?: () => Promise<unknown>;
}

/** The output of an attempt whose function has returned `result`, from its `Publish` or its follow-ups. */
export async function outputOf(persistence: Persistence, result: unknown): Promise<Output> {
  const { followUps } = persistence.attempt;
  const target = followUps?.target;
  if (!target) {
    const { topic, messages } = result as Publish;
    return { topic, messages: encodeBatch(messages), ack: ACK };
  }

  checkOneOutput(followUps, result);
  const ack = await ackOf(persistence, result);
  const uploads = await followUps.uploads();
  if (uploads.length > 0) await storeAtEnd(persistence, "store its follow-ups", () => target.put(uploads));
  return { topic: target.name, messages: await followUps.messages(), ack, reopen: () => target.reopen() };
}

/** The ack with a job's result. It is a promise only if the store must have that first. */
export function ackOf(persistence: Persistence, result: unknown): Settlement | Promise<Settlement> {
  const { attempt, log } = persistence;
  const { ack, upload } = settleResult(attempt, result, log);
  if (!upload) return ack;
  return storeAtEnd(persistence, "store its result", () => attempt.task.codec.put([upload])).then(() => ack);
}

function storeAtEnd(persistence: Persistence, action: string, put: () => Promise<void>): Promise<void> {
  const { attempt } = persistence;
  attempt.report({ type: "returned", serial: attempt.serial });
  return persist(persistence, action, put);
}

export function checkOneOutput(followUps: FollowUps | undefined, result: unknown): void {
  if (result instanceof Publish && followUps?.target) {
    throw new TypeError("a job with follow-ups cannot also return Publish, because one commit has one target");
  }
}

/** Outlasts outages, and throws a refusal. */
export async function commit({ attempt, nodes, log, signal }: Persistence, output: Output): Promise<Settlement> {
  const job = attempt.fields;
  const { result, result_error } = output.ack;
  const { body, ...request } = transaction(job.topic, job.group, [job.receipt_handle], output.topic, output.messages);
  const write = { path: request.path, query: request.query, body: { ...body, result, result_error } };
  const send = (): Promise<boolean> =>
    transact(nodes, { ...request, ...write, signal }, (text) => {
      log.warn(`${subjectOf(job)}: ${text}`, job);
    });

  const committing = send().catch(async (error: unknown) => {
    if (!output.reopen || !isTopicMissing(error)) throw error;
    await output.reopen();
    return send();
  });
  const isAcked = await waitForBroker(attempt, committing, () => [write]);
  return isAcked ? { action: "committed" } : RELEASE;
}
