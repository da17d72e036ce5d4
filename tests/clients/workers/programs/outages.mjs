// The app of the tests of outages and stalls. outages.py mirrors it, and describes it.

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";

import { record, TICK_MS } from "./app.mjs";

const OPTIONS = { leaseMs: 1000 * process.env.LEASE_S, backoffMs: 50 };

export const app = new App();

async function pause(file) {
  while (process.env.WORKER === "0" && existsSync(file)) await sleep(TICK_MS);
}

async function work(job, name) {
  record("began", { job, name });
  await pause(`${name}.inside`);
  record("worked", { job, name });
}

async function runStep({ id, step }, name) {
  record("reached", { job: id, name });
  await pause(`${name}.before`);
  await step.run(name, () => work(id, name));
}

const timeoutMs = process.env.TIMEOUT_S && 1000 * process.env.TIMEOUT_S;
app.task("order", { ...OPTIONS, timeoutMs }, async ({ does }, job) => {
  for (const names of does) await Promise.all(names.map((name) => runStep(job, name)));
});

const mail = app.task("mail", OPTIONS, ({ does }, { id }) => work(id, does));

app.task("report", OPTIONS, async ({ does }, { id }) => {
  await work(id, does);
  return does;
});

app.task("invoice", OPTIONS, async ({ does }, { id }) => {
  await work(id, does);
  await mail.followUp({ does: "receipt" });
  return does;
});

app.task("campaign", { ...OPTIONS, timeoutMs }, async ({ does }, { id, step }) => {
  await work(id, does);
  await step.start("send", mail, { does: "offer" });
});

app.task("export", OPTIONS, ({ does }, { id, step }) => {
  step.progress(0);
  return work(id, does);
});

app.task("hang", OPTIONS, async ({ does }, { id }) => {
  record("began", { job: id, name: does });
  if (existsSync(`${does}.inside`)) await sleep(600_000);
});

if (process.env.MORE_TASKS) {
  for (let index = 0; index < process.env.MORE_TASKS; index++) app.task(`more${index}`, () => undefined);
  app.onDead(() => undefined);
}
