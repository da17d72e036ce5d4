// An app with a logger that records its lines. logged.py mirrors it.

import { existsSync, rmSync } from "node:fs";

import { App } from "mortarmq/tasks";

import { declare, record } from "./app.mjs";

const writer = (isError) => (message, error, job) => {
  // The logger also gets an error where nothing was thrown, which only repeats the message.
  const hasError = error !== undefined && error.message !== message;
  record("log", { is_error: isError, message, job: job?.jobId ?? null, has_error: hasError });

  // This stands for another job that crashes the process at the worst moment.
  if (message.includes("is dead") && existsSync("crash-at-death")) {
    rmSync("crash-at-death");
    process.kill(process.pid, "SIGKILL");
  }
};

if (existsSync("exit-at-import")) {
  rmSync("exit-at-import");
  process.exit(3);
}

export const app = new App({ logger: { info: writer(false), warn: writer(false), error: writer(true) } });
declare("plain", { maxAttempts: 3 }, app);
declare("once", { maxAttempts: 1 }, app);
app.task("oversized", () => "x".repeat(1 << 20));
