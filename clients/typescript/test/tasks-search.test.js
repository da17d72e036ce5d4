// `tests/clients` has the cases that both clients share.

import assert from "node:assert/strict";
import { test } from "node:test";

import { IncompleteSearchError } from "mortarmq";
import { directoryStore } from "mortarmq/tasks";

import { newApp, newName, writeFiles } from "./support-tasks.js";

test("an input in the store is listed, but not searched", async (t) => {
  const { app } = newApp({ name: newName(), store: directoryStore(writeFiles(t, {})), inlineBytes: 30 });
  const inputs = ["ada", "ada ".repeat(10)];
  await app.task("mail", () => {}).enqueueMany(inputs, { tags: ["a"] });
  assert.deepEqual((await Array.fromAsync(app.jobs({ tags: ["a"] }), ({ input }) => input)).sort(), inputs);

  const error = await app.cancelJobs({ text: "ada" }).catch((error) => error);
  assert(error instanceof IncompleteSearchError);
  assert.equal(error.result.changed, 1);
});

test("a progress callback that fails stops the change", async () => {
  const { app } = newApp({ name: newName() });
  const job = await app.task("mail", () => {}).enqueue();

  await assert.rejects(app.cancelJobs({ all: true, onProgress: () => Promise.reject(new Error("stop")) }), /stop/);
  assert.equal((await job.status()).state_name, "pending");
});

test("mistakes that only JavaScript allows", async () => {
  const { app } = newApp({ name: newName() });
  await assert.rejects(app.cancelJobs(), /needs a condition/);
  await assert.rejects(app.cancelJobs("customer:42"), /must be an object/);
  await assert.rejects(app.cancelJobs({ key: null }), /key is empty/);
  await assert.rejects(app.cancelJobs({ key: "42" }, { dryRun: true }), /"dryRun" is in an argument/);
  await assert.rejects(app.client.purgeJobs("topic", { key: "42" }, { dryRun: true }), /"dryRun" is in an argument/);
  for (const since of [Date.now(), new Date(NaN)]) await assert.rejects(app.countJobs({ since }), /valid Date/);
});
