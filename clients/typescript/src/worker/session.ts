/** One `run` of a plain worker: a dispatcher for its topic, with a runner for its handler. */

import { LocalDispatcher } from "../dispatcher/dispatcher.js";
import { Jobs } from "../dispatcher/jobs.js";
import { Lanes } from "../dispatcher/lanes.js";
import { Log } from "../dispatcher/log.js";
import type { Report } from "../dispatcher/protocol.js";
import type { Nodes } from "../nodes.js";
import { path, send, type Request } from "../request.js";
import { Standby } from "../standby/index.js";
import type { Group } from "../views.js";
import { HandlerRunner, type HandlerRunnerOptions } from "./runner.js";

export interface SessionOptions extends Pick<HandlerRunnerOptions, "task" | "handler" | "duplicates"> {
  concurrency: number;
  prefetch: number;
  graceMs: number;
  logger: { warn(message: string): void; error(message: string, error: unknown): void };
}

export function startSession(
  nodes: Nodes,
  options: SessionOptions,
  { untilEmpty }: { untilEmpty: boolean },
): { done: Promise<void>; stop: () => void } {
  const { task, concurrency, prefetch, graceMs, logger } = options;
  const { name, group } = task;
  const groupRequest: Request = { method: "GET", path: path(name, "groups", group), hasConnected: true };
  const log = new Log(({ level, message }) => {
    if (level === "error") logger.error(message, new Error(message));
    else logger.warn(message);
  });

  function warn(text: string): void {
    log.warn(`mortarmq ${name}/${group}: ${text}`);
  }
  function fail(error: unknown): void {
    lanes.stop({ error });
  }
  function report(report: Report): void {
    dispatcher.handleReport(report, performance.now());
    if (report.type !== "started") lanes.changed();
  }
  async function checkOrder(): Promise<void> {
    // Handlers wait for this, and a warning is not worth a delay or a failure.
    const request = { ...groupRequest, isSingleAttempt: true, timeoutMs: ORDER_TIMEOUT_MS };
    const { settings } = (await send<Group>(nodes, request).catch(() => undefined)) ?? {};
    // In a fair group, keys have a purpose without an order.
    if (settings?.order !== "none" || settings.fair) return;
    const remedy = `mortarmq groups set ${name}/${group} order=key`;
    warn(`the group has order=none, so messages of one key run in parallel; see \`${remedy}\``);
  }
  async function stopIfEmpty(signal: AbortSignal): Promise<void> {
    const { depth, stale } = await send<Group & { stale?: true }>(nodes, { ...groupRequest, signal });
    if (depth === 0 && !stale) lanes.stop();
  }

  const jobs = new Jobs([task]);
  const runner = new HandlerRunner(nodes, { ...options, warn, report, fail, checkOrder });
  const limits = { concurrency, prefetch, stuckMaxMs: graceMs };
  const dispatcher = new LocalDispatcher(jobs, { ...limits, log, send: runner.handle, fail });
  const standby = new Standby(nodes, [{ name, group }]);
  const draining = untilEmpty ? { pollWaitMs: DRAIN_POLL_WAIT_MS, onIdle: stopIfEmpty } : {};
  const lanes = new Lanes(nodes, jobs, dispatcher, { graceMs, log, standby, ...draining });

  const done = lanes.run().finally(() => {
    runner.close();
    standby.close();
  });
  return { done, stop: lanes.stop.bind(lanes, undefined) };
}

const ORDER_TIMEOUT_MS = 3000;
const DRAIN_POLL_WAIT_MS = 50;
