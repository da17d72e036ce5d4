/** Checks a group's `keep_latest`. Clients of 0.4.0 set it, and in a broker of 0.4.0 it alone supersedes jobs. */

import { warn } from "../checks.js";
import type { Client } from "../client/index.js";
import type { Log } from "../dispatcher/log.js";
import { ConflictError, ForbiddenError } from "../errors.js";
import { upgradeRemedy } from "../request.js";
import type { Topic } from "../views.js";
import { GROUP, isUnique } from "./options.js";
import type { Definition } from "./task.js";
import { unlessMissing } from "./topic.js";

/** Comes before the first job with a key. It changes only a group of an old broker that has never had a job. */
export async function checkForProducer(client: Client, task: Definition): Promise<void> {
  // The publish creates a deleted topic again, and then repeats this check.
  const topic = await unlessMissing(client.getTopic(task.name));
  if (!topic || topic.supports_unique) return;

  const group = await unlessMissing(client.getGroup(task.name, GROUP));
  if (Boolean(group?.settings.keep_latest) === isUnique(task.options)) return;

  if (!isUnique(task.options)) {
    const problem = `${task.name} has no unique or debounceMs, but its group would supersede jobs of one key`;
    const remedy = `Upgrade every node to MortarMQ 0.5.0, or run \`${commandToUnset(task)}\`.`;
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
  warn(`the task ${task.name}: no job is superseded yet. ${upgradeRemedy("0.5.0")}`);
}

/** Changes nothing, because an operator or a running client of 0.4.0 may rely on the setting. */
export async function checkForWorker(client: Client, task: Definition, topic: Topic, log: Log): Promise<void> {
  const group = await unlessMissing(client.getGroup(task.name, GROUP));
  const isOn = Boolean(group?.settings.keep_latest);
  if (isUnique(task.options) && !isOn && !topic.supports_unique) {
    const problem = `${task.name} has unique or debounceMs, which the broker would ignore`;
    throw new ConflictError(problem, { remedy: upgradeRemedy("0.5.0") });
  }

  if (isOn && !isUnique(task.options)) {
    const effect = "jobs of one key run one at a time, and those of other producers supersede each other";
    const remedy = `to end that, run \`${commandToUnset(task)}\``;
    log.warn(`mortarmq ${task.name}: its group has keep_latest, so ${effect}; ${remedy}`);
  }
}

function commandToUnset({ name }: Definition): string {
  return `mortarmq groups set ${name}/${GROUP} keep_latest=false`;
}
