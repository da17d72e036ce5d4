/** Runs the start and stop hooks of an app. */

import type { Log } from "../../dispatcher/log.js";
import { summarize } from "../../runner/failure.js";
import { Timeout } from "../../timeout.js";
import type { Registry } from "../registry.js";

export interface HookOptions {
  log: Log;
  /** Aborts when the worker is told to stop. */
  stopping: AbortSignal;
  graceMs: number;
}

/** Calls `serve` between the hooks, unless the worker is told to stop first. Rejects if a start hook fails. */
export async function betweenHooks(
  registry: Registry,
  serve: () => Promise<void>,
  options: HookOptions,
): Promise<void> {
  const { log, stopping } = options;
  for (const hook of registry.startHooks) {
    if (!(await endsInTime("onStart", hook, options))) return;
  }

  const runStopHooks = async (): Promise<void> => {
    for (const hook of registry.stopHooks.toReversed()) {
      try {
        await hook();
      } catch (error) {
        log.error(`mortarmq: an onStop hook failed: ${summarize(error)}`, undefined, error);
      }
    }
  };
  try {
    if (!stopping.aborted) await serve();
  } finally {
    await endsInTime("onStop", runStopHooks, { ...options, stopping: AbortSignal.abort() });
  }
}

/** Waits for hooks, but once the worker is stopping only for the grace period. */
async function endsInTime(kind: string, run: () => unknown, { log, stopping, graceMs }: HookOptions): Promise<boolean> {
  const limitMs = Math.max(graceMs, LIMIT_MIN_MS);
  let timeout: Timeout | undefined;
  const { promise: expired, resolve } = Promise.withResolvers<boolean>();
  const startTimeout = (): void => {
    timeout = new Timeout(limitMs, resolve.bind(null, false));
  };
  if (stopping.aborted) startTimeout();
  stopping.addEventListener("abort", startTimeout);

  try {
    if (await Promise.race([Promise.resolve(run()).then(() => true), expired])) return true;
    log.error(`mortarmq: an ${kind} hook has not ended after ${limitMs / 1000} s, so the worker stops without it`);
    return false;
  } finally {
    stopping.removeEventListener("abort", startTimeout);
    timeout?.clear();
  }
}

/** As the command gives a process for its cleanup. */
const LIMIT_MIN_MS = 5000;
