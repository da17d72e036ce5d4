// Awaits all jobs of the file `ids` at once, and prints their results. caller.py mirrors it.

import { readFileSync } from "node:fs";

import { App, ResultTimeoutError } from "mortarmq/tasks";

const app = new App({ timeoutMs: process.env.CLIENT_TIMEOUT_S * 1000 });
const ids = readFileSync("ids", "utf8").split("\n");
const jobs = ids.map((id) => app.job(id));
// A proxy's error is an outage only for a client that has reached the broker.
await jobs[0].result({ timeoutMs: 100 }).catch((error) => {
  if (!(error instanceof ResultTimeoutError)) throw error;
});

const waits = jobs.map((job) => job.result({ timeoutMs: 600_000 }));
console.log("waiting");
console.log(JSON.stringify(await Promise.all(waits)));
