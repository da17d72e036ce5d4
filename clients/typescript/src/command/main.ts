#!/usr/bin/env node
/** The command `mortarmq-worker`. */

import { constants } from "node:os";

import { MortarMQError } from "../errors.js";
import { parseArguments, USAGE, UsageError } from "./arguments.js";
import { loadApp } from "./load.js";
import { isChild, runProcesses } from "./processes.js";

/** `npx` forwards the signal that a terminal sends to the whole group, so a repeat within this time does not count. */
const SIGNAL_ECHO_MS = 1000;

async function main(): Promise<number> {
  const parsed = parseArguments(process.argv.slice(2));
  if (parsed === "help") {
    console.log(USAGE);
    return 0;
  }

  const { file, processes, ...options } = parsed;
  if (processes > 1 && !isChild) return runProcesses(processes, stopSignal());

  const app = await loadApp(file);
  await app.run({ ...options, signal: stopSignal() });
  return 0;
}

/** The first signal aborts it, and the second ends the process. */
function stopSignal(): AbortSignal {
  const controller = new AbortController();
  const stop = (): void => {
    controller.abort();
  };

  let firstAt: number | undefined;
  const onSignal = (name: NodeJS.Signals): void => {
    firstAt ??= performance.now();
    if (performance.now() - firstAt > SIGNAL_ECHO_MS) process.exit(128 + constants.signals[name]);
    stop();
  };

  process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
  if (isChild) process.on("disconnect", stop);
  if (isChild && !process.connected) stop();
  return controller.signal;
}

function report(error: unknown): number {
  const isExpected = error instanceof UsageError || error instanceof MortarMQError;
  console.error("mortarmq-worker:", isExpected ? error.message : error);
  return error instanceof UsageError ? 2 : 1;
}

// The application's timers and connection pools would keep the process alive.
process.exit(await main().catch(report));
