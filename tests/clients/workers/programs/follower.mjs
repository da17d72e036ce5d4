// Records the events of the jobs in the file `cursors`, each after its id there. follower.py mirrors it.

import { readFileSync } from "node:fs";

import { App } from "mortarmq/tasks";

import { record } from "./app.mjs";

const app = new App();

async function follow([job, after]) {
  for await (const { id, type, step = null, value = null } of app.job(job).events({ after })) {
    record("event", { job, id, type, step, value });
  }
}

await Promise.all(Object.entries(JSON.parse(readFileSync("cursors"))).map(follow));
