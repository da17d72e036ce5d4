/** Confines a search, a count or a change of many jobs to the tasks of one app. */

import { checkNoOptions, isObject, kindOf } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { checkNotEmpty } from "../client/query.js";
import type { Scope } from "../client/search.js";
import type { Nodes } from "../nodes.js";
import { send } from "../request.js";
import { GROUP } from "./options.js";
import { children } from "./producer.js";
import type { Registry } from "./registry.js";

type TaskOrName = string | { readonly name: string; enqueueMany: unknown };

export interface TaskCondition {
  /** Tasks, or their names with or without that of the app. An app without a name takes any task's full name. */
  task?: TaskOrName | readonly TaskOrName[];
}

/** Returns the scope, and the other options. */
export function scopeOf<T extends TaskCondition>(
  client: Client,
  registry: Registry,
  options = {} as T,
  surplus?: unknown,
): [Scope, Omit<T, "task">] {
  checkNoOptions(surplus);
  if (!isObject(options)) throw new TypeError(`the options must be an object, not ${kindOf(options)}`);
  const { task, ...others } = options;
  const isNarrowed = "task" in options;
  if (isNarrowed) checkNotEmpty("task", task);

  const nodes = nodesOf(client);
  const topics = async (): Promise<string[]> => {
    const names = isNarrowed ? await chosenTasks(nodes, registry, [task].flat()) : await allTasks(nodes, registry);
    return [...new Set(names)].sort();
  };
  return [{ nodes, topics, group: GROUP, option: "task", mayBeMissing: true, isNarrowed }, others];
}

/** Without a name, only the code says which tasks are the app's. */
async function allTasks(nodes: Nodes, registry: Registry): Promise<string[]> {
  const defined = [...registry.tasks.keys(), ...registry.remotes.keys()];
  if (registry.name !== undefined) return [...defined, ...(await tasksInBroker(nodes, registry))];
  if (defined.length > 0) return defined;
  throw new RangeError("an app without a name searches only the tasks that it defines; import them, or pass `task`");
}

async function chosenTasks(nodes: Nodes, registry: Registry, given: unknown[]): Promise<string[]> {
  let others: string[] | undefined;
  const topics = [];
  for (const task of given) {
    const name = typeof task === "string" ? task : children.get(task as object)?.name;
    if (name === undefined) throw new TypeError(`task must be a task or its name, not ${kindOf(task)}`);
    const names = typeof task === "string" ? [name, registry.topicOf(name)] : [name];

    let topic = names.find((it) => registry.find(it));
    if (topic === undefined) {
      const known = (others ??= await tasksInBroker(nodes, registry));
      topic = names.find((it) => known.includes(it));
    }
    if (topic === undefined) throw new RangeError(`the app has no task named ${JSON.stringify(name)}`);
    topics.push(topic);
  }
  return topics;
}

/** All, for an app without a name. Otherwise a prefix is not enough: `shop.eu.mail` can belong to `shop.eu`. */
async function tasksInBroker(nodes: Nodes, registry: Registry): Promise<string[]> {
  const prefix = registry.topicOf("");
  const own = [];
  for (let offset = 0; ; offset += PAGE_SIZE) {
    const query = { search: prefix || undefined, offset, limit: PAGE_SIZE };
    const page = await send<TaskPage>(nodes, { method: "GET", path: "/tasks", query });
    for (const { name, app } of page.tasks) {
      const isOwn = app ? app === registry.name : !name.includes(".", prefix.length);
      if (registry.name === undefined || (name.startsWith(prefix) && isOwn)) own.push(name);
    }
    if (offset + PAGE_SIZE >= page.total) return own;
  }
}

interface TaskPage {
  tasks: { name: string; app: string | null }[];
  total: number;
}

const PAGE_SIZE = 1000;
