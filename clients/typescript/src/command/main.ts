#!/usr/bin/env node
/** The command `mortarmq-worker`. Its children run this file too. */

import { MortarMQError } from "../errors.js";
import { parseArguments, USAGE, UsageError, WorkerError } from "./arguments.js";
import { ASSIGNMENT_VARIABLE, DEV_VARIABLE, type Assignment } from "./protocol.js";
import { endWithReloader, HeldSignals, stopSignal } from "./signals.js";

/** The imports come after the signal handlers, because a process with the id 1 loses a signal that has none. */
async function main(): Promise<number> {
  const assignment = process.env[ASSIGNMENT_VARIABLE];
  const reloaderPid = process.env[DEV_VARIABLE];
  // A task may start this command again.
  Reflect.deleteProperty(process.env, ASSIGNMENT_VARIABLE);
  Reflect.deleteProperty(process.env, DEV_VARIABLE);

  const args = parseArguments(process.argv.slice(2));
  if (args === "help") {
    console.log(USAGE);
    return 0;
  }

  if (assignment === undefined) {
    const stopping = stopSignal();
    if (reloaderPid !== undefined) {
      endWithReloader(Number(reloaderPid));
    } else if (args.dev) {
      const { Reloader } = await import("./dev/index.js");
      return new Reloader(stopping).run();
    }

    const { Supervisor } = await import("./supervisor.js");
    return new Supervisor(args, stopping).run();
  }

  const signals = new HeldSignals();
  const { runChild } = await import("./child.js");
  await runChild(args, JSON.parse(assignment) as Assignment, signals);
  return 0;
}

function report(error: unknown): number {
  const isExpected = error instanceof UsageError || error instanceof WorkerError || error instanceof MortarMQError;
  console.error("mortarmq-worker:", isExpected ? error.message : error);
  return error instanceof UsageError ? 2 : 1;
}

// The application's timers and connection pools would keep the process alive.
process.exit(await main().catch(report));
