/** Keeps `keep_latest` on for the group of a `unique` or debounced task, and off for that of any other. */

import { warn } from "../checks.js";
import type { Client } from "../client/index.js";
import { ConflictError, ForbiddenError } from "../errors.js";
import type { Topic } from "../views.js";
import { KEY_PREFIX } from "./key.js";
import { GROUP, keepsLatest } from "./options.js";
import type { Definition } from "./task.js";
import { unlessMissing, type Log } from "./topic.js";

/** Comes before a producer's first job with a key. It changes only a group that has never had a job. */
export async function checkKeepLatest(client: Client, task: Definition): Promise<void> {
  const group = await unlessMissing(client.getGroup(task.name, GROUP));
  const isWanted = keepsLatest(task.options);
  if (Boolean(group?.settings.keep_latest) === isWanted) return;

  if (!isWanted) {
    const problem = `${task.name} has no unique or debounceMs, but its group would supersede jobs of one key`;
    const remedy = `Start a worker of this version of the task, or run \`${commandOf(task)}\`.`;
    throw new ConflictError(problem, { remedy });
  }

  if (group?.produced === 0) {
    try {
      await client.updateGroup(task.name, GROUP, { keep_latest: true });
      return;
    } catch (error) {
      if (!(error instanceof ForbiddenError)) throw error;
    }
  }
  warn(`the task ${task.name}: no job is superseded until a worker of this version of the task has started`);
}

/** Comes before a worker's first job. Unlike other settings, this one decides which jobs run, so it must apply. */
export async function applyKeepLatest(client: Client, task: Definition, topic: Topic, log: Log): Promise<void> {
  const group = await unlessMissing(client.getGroup(task.name, GROUP));
  const isWanted = keepsLatest(task.options);
  if (Boolean(group?.settings.keep_latest) === isWanted) return;
  if (isWanted) await checkNoGivenKeys(client, task, topic);

  try {
    if (!group) await client.createGroup(task.name, GROUP);
    await client.updateGroup(task.name, GROUP, { keep_latest: isWanted });
  } catch (error) {
    if (!(error instanceof ForbiddenError)) throw error;
    const remedy = `For the options of the task, the topic's owner or an admin must run \`${commandOf(task)}\`.`;
    throw new ForbiddenError(error.problem, { code: error.code, status: error.status, remedy });
  }
  log.info(`turned keep_latest ${isWanted ? "on" : "off"}`);
}

/** An earlier version of the task may use keys for tenants, each of which would lose all its jobs but one. */
async function checkNoGivenKeys(client: Client, task: Definition, topic: Topic): Promise<void> {
  for (const { index, last_seq } of topic.partition_stats) {
    const start = Math.max(last_seq - SAMPLE_SIZE + 1, 1);
    const jobs = await client.peek(task.name, { partition: index, start, limit: SAMPLE_SIZE });

    if (jobs.some(({ key }) => key && !key.startsWith(KEY_PREFIX))) {
      const problem = `${task.name} has earlier jobs with keys, which unique or debounceMs would supersede`;
      const remedy = `Give the task another name, or accept that with \`${commandOf(task)}\`.`;
      throw new ConflictError(problem, { remedy });
    }
  }
}

function commandOf({ name, options }: Definition): string {
  return `mortarmq groups set ${name}/${GROUP} keep_latest=${String(keepsLatest(options))}`;
}

/** How many of each partition's newest jobs show whether callers give keys. */
const SAMPLE_SIZE = 20;
