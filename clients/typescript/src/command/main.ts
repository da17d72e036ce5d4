#!/usr/bin/env node
/** The command `mortarmq-worker`. */

import { MortarMQError } from "../errors.js";
import { parseArguments, USAGE, UsageError } from "./arguments.js";
import { loadApp } from "./load.js";
import { isChild, runProcesses } from "./processes.js";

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

/** A second signal changes nothing, because `npx` forwards the one that a terminal sends to the whole group. */
function stopSignal(): AbortSignal {
  const controller = new AbortController();
  const stop = (): void => {
    controller.abort();
  };

  process.on("SIGTERM", stop).on("SIGINT", stop);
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
