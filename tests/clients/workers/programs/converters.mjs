// Adds tasks that start programs to the app. converters.py mirrors it, and describes them.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { url } from "node:inspector";
import { setTimeout as sleep } from "node:timers/promises";

import { Reject } from "mortarmq/tasks";

import { app, record, TICK_MS } from "./app.mjs";

export { app };

const OPTIONS = { leaseMs: process.env.LEASE_S * 1000, backoffMs: TICK_MS, maxBackoffMs: TICK_MS, maxAttempts: 5 };

function converters(name) {
  return existsSync(`${name}.pids`) ? readFileSync(`${name}.pids`, "utf8").split("\n").filter(Boolean) : [];
}

function isAlive(pid) {
  try {
    return !readFileSync(`/proc/${pid}/stat`, "utf8").includes(") Z ");
  } catch {
    return false;
  }
}

function blocking(command) {
  return spawnSync(command, { shell: true, stdio: "ignore" }).status;
}

async function awaiting(command, signal) {
  const [status] = await once(spawn(command, { shell: true, stdio: "ignore", signal }), "exit");
  return status;
}

function declare(task, run, options) {
  app.task(task, { ...OPTIONS, ...options }, async ({ does, name, command }, { id, signal }) => {
    record("convert", { job: id });
    if (converters(name).length > 0) return converters(name).filter(isAlive);

    const status = await run(command, does === "ignore_signal" ? undefined : signal);
    while (converters(name).length === 0) await sleep(TICK_MS, undefined, { signal });
    if (does === "reject") throw new Reject("the converter has failed");
    if (does === "raise" || status !== 0) throw new Error("the converter has failed");
    return [];
  });
}

declare("convert", blocking);
declare("convert_async", awaiting);
declare("convert_timed", blocking, { timeoutMs: 2000 });
declare("convert_timed_async", awaiting, { timeoutMs: 2000 });

app.task("slow_to_stop", { maxAttempts: 1, timeoutMs: 1000 }, async () => {
  while (!existsSync("stop")) await sleep(TICK_MS);
});

app.task("hurry", { maxAttempts: 1 }, () => [sleep(TICK_MS)]);

app.task("greet", () => {
  console.log("hello from a job");
  return url() ?? true;
});

// As the README of OpenTelemetry's SDK has it.
if (process.env.EXIT_ON_SIGTERM) {
  process.on("SIGTERM", async () => {
    await sleep(1);
    record("listener");
    process.exit(0);
  });
}
