/** Describes the tasks of an app for the broker. */

import { readFile, realpath } from "node:fs/promises";
import { basename, dirname, join, relative, resolve } from "node:path";

import { scheduleRequest } from "../../client/schedules.js";
import type { Declaration } from "../../dispatcher/declarer.js";
import { truncate } from "../../runner/handler.js";
import { encodeInput } from "../input.js";
import { deriveKey } from "../key.js";
import { headersOf, isUnique, settingsOf, termsOf } from "../options.js";
import type { Registry } from "../registry.js";
import { DECLARED_SCHEDULE } from "../schedules.js";
import { wrap } from "../store/codec.js";
import type { Definition } from "../task.js";
import { asMessage } from "../topic.js";

export interface DeclarationOptions {
  /** The file of the app, or the program's entry script. */
  file: string;
  skipSchedules: boolean;
}

export async function declarationOf(
  registry: Registry,
  served: readonly Definition[],
  { file, skipSchedules }: DeclarationOptions,
): Promise<Declaration> {
  const { directory, packageName, entry } = await locate(file);
  // Unlike the directory, these stay the same in a deploy.
  const source = truncate(packageName ?? basename(file), SOURCE_MAX);
  const origin = registry.name === undefined ? registry.isLocalOnly && directory : entry;
  const tasks = served.map(async (task) => ({
    topic: task.name,
    source,
    settings: { ...settingsOf(task), max_priority: undefined },
    max_priority: task.options.maxPriority,
    terms: termsOf(task.options),
    schedule: skipSchedules ? undefined : await scheduleOf(task),
    on_dead: registry.deadHandlersOf(task).length > 0 || undefined,
  }));

  const others = [...registry.tasks.values()].filter((task) => !served.includes(task));
  return {
    app: registry.name,
    origin: origin && !skipSchedules ? Buffer.from(origin).subarray(-ORIGIN_MAX).toString() : undefined,
    tasks: await Promise.all(tasks),
    other_tasks: others.map(({ name }) => name),
    create_topics: true,
    skip_schedules: skipSchedules || undefined,
  };
}

async function scheduleOf({ name, schema, options }: Definition): Promise<object | undefined> {
  const { cron, timeZone, cronInput } = options;
  if (cron === undefined) return undefined;

  const { payload } = await encodeInput(name, schema, cronInput);
  const sharedKey = options.ordered ? SCHEDULE_KEY : undefined;
  const key = isUnique(options) ? deriveKey(name, payload) : sharedKey;
  const headers = key ? headersOf(name, options) : {};
  // The input is part of the code, and must outlast any expiry or erasure in a store.
  return scheduleRequest(name, DECLARED_SCHEDULE, asMessage(wrap(payload)), { cron, timeZone, key, headers }).body;
}

interface Location {
  /** That of the package that has the file, or else the file's own. */
  directory: string;
  packageName?: string;
  /** The file's path in that directory, without its extension. */
  entry: string;
}

async function locate(file: string): Promise<Location> {
  // The entry script can be a link in `node_modules/.bin`.
  const path = await realpath(file).catch(() => resolve(file));
  const within = (directory: string): Location => ({
    directory,
    entry: relative(directory, path).replace(/\.[^./]*$/, ""),
  });

  for (let inner = path; inner !== dirname(inner); inner = dirname(inner)) {
    const packageName = await packageNameIn(dirname(inner));
    if (packageName) return { ...within(dirname(inner)), packageName };
  }
  return within(dirname(path));
}

async function packageNameIn(directory: string): Promise<string | undefined> {
  try {
    const { name } = JSON.parse(await readFile(join(directory, "package.json"), "utf8")) as { name?: unknown };
    return typeof name === "string" ? name : undefined;
  } catch {
    return undefined;
  }
}

/** Makes the scheduled jobs of an ordered task run one at a time. */
const SCHEDULE_KEY = "schedule";
/** The broker's limit, in bytes. */
const SOURCE_MAX = 200;
/** Leaves room for the replacements of a character that is cut. */
const ORIGIN_MAX = SOURCE_MAX - 10;
