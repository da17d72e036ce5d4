// Adds middleware, hooks and follow-ups to the app, and records their calls. hooks.py mirrors it.

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { app, declare, record, TICK_MS } from "./app.mjs";

export { app };

app.onStart(() => record("on_start"));
app.onStop(() => record("on_stop"));

app.use(async (job, next) => {
  const fields = { job: job.id, attempt: job.attempt };
  record("enter", { ...fields, task: job.task, arguments: job.input, is_last: job.isLastAttempt });
  try {
    await next({ db: `session ${job.attempt} of ${job.id}` });
  } catch (error) {
    record("rollback", fields);
    throw error;
  }
  record("commit", fields);
});

app.onDead(async ({ id, task, input, attempts, reason, error }) => {
  record("on_dead", { job: id, task, arguments: input, attempts, reason, error });
  if (process.env.HOLD_ON_DEAD) await waitForGate();
});

app.task("provided", { backoffMs: TICK_MS }, (input, { attempt, db }) => {
  if (attempt === 1) throw new Error("the first attempt fails");
  return db;
});

const retries = { leaseMs: process.env.LEASE_S * 1000, backoffMs: TICK_MS, maxBackoffMs: TICK_MS };
app.task("parent", retries, async ({ does }, job) => {
  await child.followUp({ does: "work", other: job.id });
  record("follow_up", { job: job.id });
  if (does === "hold") await waitForGate();
  return "done";
});

async function waitForGate() {
  while (!existsSync("gate")) await sleep(TICK_MS);
}

const child = declare("child");
declare("once", { maxAttempts: 1 });
declare("once_timed", { maxAttempts: 1, timeoutMs: 1000 });
