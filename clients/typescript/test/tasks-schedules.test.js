// The schedules of a task that are set at run time.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { test } from "node:test";

import { Client } from "mortarmq";
import { App, directoryStore } from "mortarmq/tasks";
import { z } from "zod";

import { newApp, newName, work, writeFiles } from "./support-tasks.js";
import { client, failure, stub } from "./support.js";

const YEARLY = { cron: "@yearly", timeZone: "Asia/Tokyo" };
const namesOf = (task) => Array.fromAsync(task.schedules(), ({ name }) => name);

test("a schedule is set, changed, read and deleted", async () => {
  const schema = z.object({ since: z.coerce.date() });
  const digest = newApp().app.task(newName(), { schema }, () => {});
  assert.deepEqual([await namesOf(digest), await digest.getSchedule("ann")], [[], undefined]);
  await digest.unschedule("ann");

  await digest.schedule("ann", { since: new Date(0) }, { cron: "@monthly", timeZone: "UTC" });
  const input = { since: new Date(1) };
  const set = await digest.schedule("ann", input, { ...YEARLY, key: "é", tags: ["é"] });
  assert.deepEqual(set, { name: "ann", ...YEARLY, nextAt: set.nextAt, paused: false, key: "é", tags: ["é"], input });
  assert.match(set.nextAt.toISOString(), /-12-31T15:00/);
  assert.deepEqual([await digest.getSchedule("ann"), ...(await Array.fromAsync(digest.schedules()))], [set, set]);

  await client.pauseSchedule(digest.name, "ann");
  assert.deepEqual(await digest.getSchedule("ann"), { ...set, paused: true, nextAt: null });
  await digest.unschedule("ann");
  await digest.unschedule("ann");
  assert.deepEqual(await namesOf(digest), []);
});

test("any text is a name, and none touches the schedule of the task's cron", async (t) => {
  const { app } = newApp();
  const digest = app.task(newName(), { cron: "@yearly", cronInput: "own" }, () => {});
  await work(t, app);

  const names = ["task", "_task", ".", "..", "_.", "a@b.c", "auth0|1", "a/../b?c#d", "%2e", " + ", "é".repeat(127)];
  for (const name of names) await digest.schedule(name, name, YEARLY);
  assert.deepEqual((await namesOf(digest)).sort(), names.toSorted());
  for (const name of names) {
    assert.equal((await digest.getSchedule(name)).input, name);
    await digest.unschedule(name);
  }

  const left = (await client.schedules(digest.name)).map(({ name, message }) => [name, message.payload]);
  assert.deepEqual(left, [["task", "own"]]);
  for (const name of ["", "a\n", "\ud800", "é".repeat(128), 42]) {
    await assert.rejects(digest.schedule(name, 1, YEARLY), /the name of a schedule must/);
  }
});

test("lists continue after a page of 1,000", async () => {
  const digest = newApp().app.remote(newName());
  const names = Array.from({ length: 1050 }, (_, index) => `a&b=+/é ${index}`);
  for (let start = 0; start < names.length; start += 50) {
    await Promise.all(names.slice(start, start + 50).map((name) => digest.schedule(name, 1, YEARLY)));
  }

  assert.deepEqual(await namesOf(digest), names.toSorted());
  assert.equal((await client.schedules(digest.name)).length, names.length);
  assert.equal((await client.schedules(digest.name, { prefix: "a&b=+/é 104" })).length, 11);
  assert.equal((await client.schedules()).filter(({ topic }) => topic === digest.name).length, names.length);
});

test("a scheduled job equals an enqueued one", async (t) => {
  const { app } = newApp({ name: newName(), store: directoryStore(writeFiles(t, {})), inlineBytes: 0 });
  const digest = app.task("digest", { unique: true, maxPriority: 1 }, (input) => input);
  const options = { tags: ["a"], priority: 1 };
  const readMessage = async () => {
    const [{ view }] = await Array.fromAsync(digest.listJobs());
    const { key, headers, payload, priority } = view.message;
    await app.drain();
    return { key, headers: new Set(headers), payload, priority, result: await app.job(view.id).result() };
  };

  await digest.schedule("ann", "secret", { ...YEARLY, ...options });
  await client.runSchedule(digest.name, "ann");
  const scheduled = await readMessage();
  await digest.enqueue("secret", options);
  const enqueued = await readMessage();
  enqueued.payload.$stored = `_schedules/${enqueued.payload.$stored}`;
  assert.deepEqual(scheduled, enqueued);
  assert.doesNotMatch(JSON.stringify(await client.schedules(digest.name)), /secret/);
  assert.equal((await digest.getSchedule("ann")).input, "secret");
});

test("the stored input of a schedule outlasts the expiry, but not an erasure", async (t) => {
  const root = writeFiles(t, {});
  const { app } = newApp({ name: newName(), store: directoryStore(root), inlineBytes: 0 });
  const digest = app.task("digest", (input) => input);
  await digest.enqueue("secret", { key: "42" });
  await digest.schedule("ann", "secret", { ...YEARLY, key: "42" });
  await app.drain();
  rmSync(`${root}/${app.name}`, { recursive: true });

  await client.runSchedule(digest.name, "ann");
  const [{ view }] = await Array.fromAsync(digest.listJobs());
  await app.drain();
  assert.equal(await app.job(view.id).result(), "secret");

  await client.publish(digest.name, view.message.payload, { key: "43" });
  await assert.rejects(app.drain(), { name: "Reject", message: /is outside of/ });
  await app.store.erase({ key: "42" });
  assert.match((await digest.getSchedule("ann")).inputError, /is missing/);
});

test("a schedule refuses what it cannot honor", async () => {
  const { app } = newApp();
  const cases = [
    [{}, { cron: "@daily" }, /needs a timeZone/],
    [{}, { timeZone: "UTC" }, /needs cron/],
    [{}, { ...YEARLY, delayMs: 1 }, /unknown name "delayMs"/],
    [{}, { ...YEARLY, priority: 1 }, /priority must be/],
    [{ ordered: true }, YEARLY, /needs a key/],
    [{ debounceMs: 1 }, YEARLY, /cannot delay its jobs/],
    [{ schema: z.string() }, YEARLY, /invalid input/],
  ];
  for (const [taskOptions, options, error] of cases) {
    await assert.rejects(app.task(newName(), taskOptions, () => {}).schedule("ann", 1, options), error);
  }
});

test("unschedule outlasts a lost response", async (t) => {
  const unschedule = async (fields, options) => {
    const { url } = await stub(t, [502, "Bad Gateway"], failure(404, "UNKNOWN_SCHEDULE", "refused", fields));
    await new App(new Client({ urls: url, token: "", ...options })).remote("digest").unschedule("ann");
  };
  await unschedule();
  await assert.rejects(unschedule({ stale: true }, { timeoutMs: 300 }), "a node without a leader may not know of it");
});

test("a full quota is a permanent error with a remedy", async (t) => {
  const subcode = "SCHEDULE_LIMIT";
  const { url } = await stub(t, [200, '{"preset":"jobs"}'], failure(409, "QUOTA_EXCEEDED", "refused", { subcode }));
  const digest = new App(new Client({ urls: url, token: "" })).task("digest", () => {});
  await assert.rejects(digest.schedule("ann", 1, YEARLY), { name: "ConflictError", subcode, remedy: /Delete/ });
});
