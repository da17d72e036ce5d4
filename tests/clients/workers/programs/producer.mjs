// Enqueues parents with the script in SCRIPT until the gate opens, and records their results. producer.py mirrors it.
// Any error of the client ends it.

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";

import { record } from "./app.mjs";

const INTERVAL_MS = 250;
/** Keeps a slow machine from building up a backlog. */
const UNFINISHED_MAX = 40;

const parent = new App().task("parent", {}, () => {
  throw new Error("only the workers of steps.mjs run this task");
});
const waits = new Map();

async function awaitResult(job) {
  record("result", { job: job.id, outputs: await job.result({ timeoutMs: 600_000 }) });
  waits.delete(job.id);
}

while (!existsSync("gate")) {
  if (waits.size === UNFINISHED_MAX) await Promise.race(waits.values());
  const job = await parent.enqueue({ script: JSON.parse(process.env.SCRIPT) });
  record("enqueued", { job: job.id });
  waits.set(job.id, awaitResult(job));
  await sleep(INTERVAL_MS);
}
await Promise.all(waits.values());
