/** A thread of each child. It kills its process when the parent is gone, even if a job blocks the event loop. */

import { setTimeout as sleep } from "node:timers/promises";
import { workerData } from "node:worker_threads";

import { killGroup } from "./system.js";

const INTERVAL_MS = 250;
/** A child whose event loop turns has ended by itself after this time. */
const EXIT_MS = 1500;

while (process.ppid === workerData) await sleep(INTERVAL_MS);
await sleep(EXIT_MS);
killGroup(process.pid);
