// Which job loses an attempt when a process of the command crashes or blocks.

import assert from "node:assert/strict";
import { test } from "node:test";

import { application, running } from "./support-command.js";
import { downUrl, until } from "./support.js";

test("a forgotten await costs no other job an attempt", async (t) => {
  const { task, start, go } = application(t);
  const worker = start();
  const neighbor = await running(worker, task, "hold");

  const job = await task.enqueue("forget");
  await until(() => worker.output.includes(`the job ${job.id} had started the code that ended that process`));
  go();
  assert.deepEqual([await job.result(), await neighbor.result()], [null, 1]);
  assert.notEqual(await (await task.enqueue("pid")).result(), neighbor.pid);
});

for (const [kind, message] of [
  ["exit", /WorkerLostError: its process ended with status 7/],
  ["forgetAndHold", /WorkerLostError: its process ended with status 1: Error: forgotten/],
]) {
  test(`the async context makes only the job of ${kind} a suspect`, async (t) => {
    const { task, start, go } = application(t);
    const worker = start();
    const neighbor = await running(worker, task, "hold");

    await assert.rejects((await task.enqueue(kind)).result(), { state: "dead", message });
    go();
    assert.equal(await neighbor.result(), 1);
    assert(worker.output.includes(`${neighbor.id} has ended with process ${neighbor.pid}, and runs again`));
  });
}

test("the text of an uncaught error forges no line of the log", async (t) => {
  const { task, start } = application(t);
  const worker = start();
  await assert.rejects((await task.enqueue("forge")).result(), /ended with status 1: Error: bad/);

  await until(() => /at .*tasks\.js/.test(worker.output));
  assert.doesNotMatch(worker.output, /^forged/m);
  assert(!worker.output.includes("\x1b") && !worker.output.includes("\u202e"), worker.output);
});

test("the async context alone costs no attempt", async (t) => {
  const { task, start, go } = application(t);
  const worker = start();
  const owner = await running(worker, task, "share");

  const job = await task.enqueue("throwInShared");
  await until(() => worker.output.includes(`${owner.id} has ended with process`));
  go();
  assert.equal(await owner.result(), 1);
  await assert.rejects(job.result(), { state: "dead", message: /in a callback/ });
});

test("a block without a timeout does not hold other jobs forever", async (t) => {
  const { task, start, go } = application(t, { options: { leaseMs: 2000 } });
  const worker = start("--concurrency", "2", "--processes", "1", "--grace-ms", "100");
  const neighbor = await running(worker, task, "hold");
  const blocker = await running(worker, task, "block");

  await until(() => worker.output.includes(`${blocker.id} has ended with process`));
  go();
  assert.equal(await neighbor.result(), 1);
});

test("a suspect runs although the app binds a port", async (t) => {
  const { port } = new URL(await downUrl(t));
  const prelude = `
    const server = (await import("node:net")).createServer().listen(${port}, "127.0.0.1");
    await new Promise((resolve) => server.on("listening", resolve));`;
  const { task, start } = application(t, { prelude });
  start();
  await (await task.enqueue("pid")).result();

  await assert.rejects((await task.enqueue("exit")).result(), { state: "dead", message: /status 7/ });
  await (await task.enqueue("pid")).result({ timeoutMs: 30_000 });
});

test("a block times out only the job that blocks", async (t) => {
  const { task, start } = application(t, { options: { timeoutMs: 3000 } });
  const [nap, block] = [await task.enqueue("nap"), await task.enqueue("block")];
  start();

  await assert.rejects(block.result(), { state: "dead", message: /HandlerTimeoutError/ });
  assert.equal(await nap.result(), 1);
});
