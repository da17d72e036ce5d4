/** Makes sure that the topics of a worker exist, and suit its tasks. */

import { setTimeout as sleep } from "node:timers/promises";

import type { Client } from "../../client/index.js";
import type { Log } from "../../dispatcher/log.js";
import { MortarMQError } from "../../errors.js";
import { isTransient } from "../../request.js";
import { GROUP, isUnique } from "../options.js";
import type { Definition } from "../task.js";
import { isTopicMissing, openTopic, priorityConflict, unlessMissing } from "../topic.js";

export class Topics {
  readonly #client: Client;
  readonly #log: Log;
  /** After it has aborted, no further topic is created. */
  readonly #stopping: AbortSignal;
  readonly #recreating = new Set<Definition>();

  constructor(client: Client, log: Log, stopping: AbortSignal) {
    this.#client = client;
    this.#log = log;
    this.#stopping = stopping;
  }

  async open(tasks: readonly Definition[]): Promise<void> {
    const remaining = tasks.values();
    const lanes = Array.from({ length: LANES }, async () => {
      for (const task of remaining) await this.#open(task);
    });

    for (const outcome of await Promise.allSettled(lanes)) {
      if (outcome.status === "rejected") throw outcome.reason;
    }
  }

  /** Creates a deleted topic again, through any outage. Rejects if the broker refuses. */
  async recreate(task: Definition): Promise<void> {
    if (this.#recreating.has(task)) return;
    this.#recreating.add(task);

    while (this.#recreating.has(task)) {
      await sleep(RECREATION_PAUSE_MS);
      try {
        await this.#open(task);
        this.#recreating.delete(task);
      } catch (error) {
        if (!mayPass(error)) throw error;
        this.#log.warn(`mortarmq ${task.name}: cannot create its topic, and will keep trying: ${error.problem}`);
      }
    }
  }

  async #open(task: Definition): Promise<void> {
    if (this.#stopping.aborted) return;
    const topic = await openTopic(this.#client, task, this.#log);

    if (!isUnique(task.options)) await this.#warnOfKeepLatest(task);
    const { maxPriority } = task.options;
    if (maxPriority !== undefined && maxPriority !== (topic.max_priority ?? 0))
      throw priorityConflict(topic, maxPriority);
  }

  /** Changes nothing, because an operator may rely on the setting. */
  async #warnOfKeepLatest({ name }: Definition): Promise<void> {
    const group = await unlessMissing(this.#client.getGroup(name, GROUP));
    if (!group?.settings.keep_latest) return;

    const effect = "jobs of one key run one at a time, and those of other producers supersede each other";
    const remedy = `to end that, run \`mortarmq groups set ${name}/${GROUP} keep_latest=false\``;
    this.#log.warn(`mortarmq ${name}: its group has keep_latest, so ${effect}; ${remedy}`);
  }
}

/** Whether creating a topic can succeed later. An error with a status but no code is that of a proxy. */
function mayPass(error: unknown): error is MortarMQError {
  const isFromProxy = error instanceof MortarMQError && error.status !== undefined && !error.code;
  return isFromProxy || isTransient(error) || isTopicMissing(error);
}

/** Hundreds of requests at once would each take a connection, and time out behind one another. */
const LANES = 8;
/** The broker may need a moment to finish deleting a topic. */
const RECREATION_PAUSE_MS = 500;
