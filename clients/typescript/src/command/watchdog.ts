/** A thread of each child. It kills its process when the parent is gone, even if a job blocks the event loop. */

import { setTimeout as sleep } from "node:timers/promises";
import { workerData } from "node:worker_threads";

import { endPrograms } from "./sessions.js";
import { killGroup } from "./system.js";

const INTERVAL_MS = 100;
/** A child whose event loop turns has ended by itself after this time. */
const EXIT_MS = 1500;

async function watch(): Promise<void> {
  while (process.ppid === workerData) await sleep(INTERVAL_MS);
  // A short lease can expire before this process has ended.
  await endPrograms(process.pid);
  await sleep(EXIT_MS);
  await endPrograms(process.pid);
  killGroup(process.pid);
}

void watch();
