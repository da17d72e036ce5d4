// When the command ends and replaces its processes.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { App } from "mortarmq/tasks";

import { application, isAlive, running } from "./support-command.js";
import { newName } from "./support-tasks.js";
import { client, until } from "./support.js";

for (const [cause, options] of Object.entries({ "a timeout": { timeoutMs: 2000 }, "the parent's end": {} })) {
  test(`${cause} ends the processes that a job has started`, async (t) => {
    const { task, start } = application(t, { options });
    const worker = start();
    await task.enqueue("spawnAndBlock");
    await until(() => /grandchild \d+\n/.test(worker.output));

    if (!options.timeoutMs) worker.child.kill("SIGKILL");
    await until(() => !isAlive(Number(/grandchild (\d+)/.exec(worker.output)[1])));
  });
}

test("waiting jobs keep only a few retired processes", async (t) => {
  const { directory, task, start } = application(t);
  const awaited = await new App(client).task(newName(), () => {}).enqueue();
  writeFileSync(join(directory, "awaited"), awaited.id);
  await Promise.all(Array.from({ length: 12 }, () => task.enqueue("wait")));

  const worker = start("--max-jobs", "1");
  await until(() => worker.output.includes("so no further one starts"), 90_000);
  assert.equal((await client.getGroup(task.name)).in_flight, 8);
});

test("a blocked job keeps its lease, and a cancel kills it", async (t) => {
  const { task, start } = application(t, { options: { leaseMs: 3000 } });
  const job = await running(start(), task, "block");

  assert.equal((await job.cancel({ running: true })).state_name, "canceled");
  await until(async () => (await client.getGroup(task.name)).in_flight === 0);
  assert(!isAlive(job.pid));
  await (await task.enqueue("pid")).result();
});

test("a blocked child ends with its parent", async (t) => {
  const { task, start } = application(t);
  const worker = start();
  const { pid } = await running(worker, task, "block");

  worker.child.kill("SIGKILL");
  await until(() => !isAlive(pid));
});

test("the end of the grace period releases a blocked job", async (t) => {
  const { task, start } = application(t);
  const worker = start("--grace-ms", "100");
  const job = await running(worker, task, "block");

  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.deepEqual([(await job.status()).state_name, (await job.status()).attempts], ["pending", 0]);
});

test("--max-jobs and --max-memory replace a process", async (t) => {
  const { task, start } = application(t);
  const jobs = await Promise.all(Array.from({ length: 6 }, () => task.enqueue("pid")));
  const worker = start("--max-jobs", "2", "--max-memory", "250MiB");
  assert.equal(new Set(await Promise.all(jobs.map((job) => job.result()))).size, 3);

  const leak = await running(worker, task, "leak");
  await leak.result();
  await until(() => !isAlive(leak.pid));
  assert.match(worker.output, /above the memory limit of 250 MiB/);
});

test("mistaken limits are explained", async (t) => {
  const { start } = application(t);
  for (const [flags, code, message] of [
    [["--max-memory", "512"], 2, /a size with a unit/],
    [["--max-memory", "1MiB"], 1, /a new process already has/],
    [["--max-jobs", "0"], 2, /--max-jobs must be/],
    [["--health-port", "65536"], 2, /at most 65535/],
  ]) {
    const worker = start(...flags);
    assert.equal(await worker.exited, code);
    assert.match(worker.output, message);
  }
});
