/** The arguments and requests of the calls on schedules. */

import { randomUUID } from "node:crypto";

import { checkNames } from "../checks.js";
import { ConflictError } from "../errors.js";
import {
  checkIdempotencyKey,
  encodeBatch,
  inherited,
  wholeMs,
  type Published,
  type PublishOptions,
} from "../message.js";
import type { Nodes } from "../nodes.js";
import { path, send, type Request } from "../request.js";
import type { Schedule } from "../views.js";
import { locations, storeOnce, type StoredFields } from "./publish.js";

export interface ScheduleOptions extends Pick<PublishOptions, "key" | "headers" | "ttlMs" | "priority"> {
  /** An expression such as "0 9 * * MON-FRI". */
  cron?: string;
  /** The zone of `cron`, such as "Europe/Berlin"; UTC by default. */
  timeZone?: string;
  /** The time between occurrences, in place of `cron`. */
  intervalMs?: number;
}

export function scheduleRequest(topic: string, name: string, value: unknown, options: ScheduleOptions): Request {
  checkNames(options, ["cron", "timeZone", "intervalMs", "key", "headers", "ttlMs", "priority"]);
  const { cron, timeZone, intervalMs, ...others } = options;

  // An empty context keeps the trace of a calling handler out of all future messages.
  const [message] = inherited.run(undefined, encodeBatch, [{ ...others, value }]);
  const interval = intervalMs === undefined ? undefined : wholeMs("intervalMs", intervalMs);

  const body = { cron, time_zone: timeZone, interval_ms: interval, message };
  return { method: "PUT", path: path(topic, "schedules", name), body };
}

export async function putSchedule(nodes: Nodes, request: Request): Promise<Schedule> {
  try {
    return await send(nodes, request);
  } catch (error) {
    if (!(error instanceof ConflictError && error.code === "QUOTA_EXCEEDED")) throw error;
    const { problem, code, subcode, status } = error;
    const remedy = "Delete the schedules that are no longer needed, or make their messages smaller.";
    throw new ConflictError(problem, { code, subcode, status, remedy });
  }
}

export async function runSchedule(
  nodes: Nodes,
  topic: string,
  name: string,
  options: { idempotencyKey?: string },
): Promise<Published> {
  checkNames(options, ["idempotencyKey"]);
  checkIdempotencyKey(options.idempotencyKey);
  const identity = options.idempotencyKey ?? randomUUID();

  const request: Request = {
    method: "POST",
    path: path(topic, "schedules", name, "run"),
    headers: { "idempotency-key": encodeURI(identity) },
    readHeaders: storedFields,
  };
  return locations(topic, await storeOnce(nodes, request, identity))[0] as Published;
}

function storedFields(header: (name: string) => string | undefined): StoredFields | undefined {
  const id = header("mortar-id");
  if (id === undefined) return undefined;

  const message = {
    id,
    partition: Number(header("mortar-partition")),
    offset: Number(header("mortar-offset")),
    deduplicated: header("mortar-deduplicated") === "true",
    canceled: header("mortar-canceled") === "true",
  };
  return { messages: [message] };
}
