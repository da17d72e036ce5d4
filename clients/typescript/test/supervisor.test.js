// What the command does about the faults that are particular to Node.js.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { App } from "mortarmq/tasks";

import { COMMAND, newName, startNode, writeFiles } from "./support-tasks.js";
import { broker, client, until } from "./support.js";

/** An application with one task, which runs the function of `FUNCTIONS` that its input names. */
function application(t, { options = {}, prelude = "", app = "new App()" } = {}) {
  const name = newName();
  const source = `
    import { existsSync } from "node:fs";
    import { setTimeout as sleep } from "node:timers/promises";
    import { App } from "mortarmq/tasks";
    ${prelude}

    const kept = [];
    const untilGo = async () => { while (!existsSync("go")) await sleep(10); };
    const FUNCTIONS = {
      pid: () => process.pid,
      hold: async ({ attempt }) => (await untilGo(), attempt),
      forget: () => void sleep(50).then(() => { throw new Error("forgotten"); }),
      forgetAndHold: () => (FUNCTIONS.forget(), new Promise(() => {})),
      exit: () => process.exit(7),
      block: () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0),
      nap: ({ attempt }) => sleep(1000, attempt),
      leak: () => void kept.push(Buffer.alloc(300 << 20, 1)),
    };
    export const app = ${app};
    app.task("${name}", ${JSON.stringify({ maxAttempts: 1, ...options })}, (kind, context) => {
      console.log("running", kind, "in", process.pid);
      return FUNCTIONS[kind](context);
    });`;
  const directory = writeFiles(t, { "tasks.js": source });

  return {
    directory,
    task: new App(client).task(name, { maxAttempts: 1, ...options }, () => {}),
    start: (...flags) => startNode(t, directory, COMMAND, "tasks.js", ...flags),
    go: () => writeFileSync(join(directory, "go"), ""),
  };
}

/** Enqueues a job, and waits until it runs. Returns it with the id of its process. */
async function running(worker, task, kind) {
  const job = await task.enqueue(kind);
  const line = new RegExp(`running ${kind} in (\\d+)`);
  await until(() => line.test(worker.output));
  return Object.assign(job, { pid: Number(line.exec(worker.output)[1]) });
}

/** An orphan that has ended stays a zombie where the first process of a container reaps none. */
function isAlive(pid) {
  try {
    process.kill(pid, 0);
    return process.platform !== "linux" || !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}

test("a forgotten await costs no other job an attempt", async (t) => {
  const { task, start, go } = application(t);
  const worker = start();
  const neighbor = await running(worker, task, "hold");

  const job = await task.enqueue("forget");
  await until(() => worker.output.includes(`the job ${job.id} has ended that process`));
  go();
  assert.deepEqual([await job.result(), await neighbor.result()], [null, 1]);
  assert.notEqual(await (await task.enqueue("pid")).result(), neighbor.pid);
});

for (const [kind, message] of [
  ["exit", /WorkerLostError: its process ended with status 7/],
  ["forgetAndHold", /WorkerLostError: its process ended with status 1: Error: forgotten/],
]) {
  test(`the async context names the job of ${kind}`, async (t) => {
    const { task, start, go } = application(t);
    const worker = start();
    const neighbor = await running(worker, task, "hold");

    await assert.rejects((await task.enqueue(kind)).result(), { state: "dead", message });
    go();
    assert.equal(await neighbor.result(), 1);
    assert.equal(worker.output.split(`running ${kind}`).length, 2, "it had to crash a second process");
  });
}

test("a block times out only the job that blocks", async (t) => {
  const { task, start } = application(t, { options: { timeoutMs: 3000 } });
  const [nap, block] = [await task.enqueue("nap"), await task.enqueue("block")];
  start();

  await assert.rejects(block.result(), { state: "dead", message: /HandlerTimeoutError/ });
  assert.equal(await nap.result(), 1);
});

test("a blocked job keeps its lease, and a cancel kills it", async (t) => {
  const { task, start } = application(t, { options: { leaseMs: 3000 } });
  const job = await running(start(), task, "block");

  assert.equal((await job.cancel({ running: true })).state, "canceled");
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
  assert.deepEqual([(await job.status()).state, (await job.status()).attempts], ["pending", 0]);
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

test("a stop during the import takes no job", async (t) => {
  const { task, start } = application(t, { prelude: 'console.log("importing"); await sleep(3_600_000);' });
  const job = await task.enqueue("pid");
  const worker = start("--health-port", "0");
  await until(() => worker.output.includes("importing"));

  const url = `http://127.0.0.1:${/on port (\d+)/.exec(worker.output)[1]}`;
  assert.deepEqual([(await fetch(`${url}/healthz`)).status, (await fetch(`${url}/readyz`)).status], [200, 503]);
  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.equal((await job.status()).attempts, 0);
});

test("the app's own handlers of a signal and of the exit run", async (t) => {
  const prelude = 'process.on("SIGTERM", () => console.log("got it")).on("exit", () => console.log("cleaned up"));';
  const worker = application(t, { prelude }).start();
  await until(() => worker.output.includes(" serves "));

  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.match(worker.output, /got it[^]*cleaned up/);
});

test("a worker stops when the shell that npm started is gone", async (t) => {
  const { directory } = application(t);
  const env = { ...process.env, MORTARMQ_URL: broker.url, MORTARMQ_TOKEN: "", npm_lifecycle_script: "mortarmq-worker" };
  const shell = spawn("sh", ["-c", '"$0" "$1" tasks.js; true', process.execPath, COMMAND], { cwd: directory, env });
  let output = "";
  shell.stdout.on("data", (data) => (output += data));
  await until(() => output.includes(" serves "));

  shell.kill("SIGTERM");
  await once(shell, "close");
  assert.match(output, /has stopped/);
});

for (const [kind, prelude] of Object.entries({
  fetch: `
    const original = fetch;
    globalThis.fetch = (url, init) => (log(url), original(url, init));`,
  dispatcher: `
    const symbol = (new Headers(), Symbol.for("undici.globalDispatcher.1"));
    const original = globalThis[symbol];
    globalThis[symbol] = { dispatch: (request, handler) => (log(request.path), original.dispatch(request, handler)) };`,
})) {
  test(`the parent's requests use the app's ${kind}`, async (t) => {
    const log = 'const log = (url) => url.endsWith("/v1/work") && console.log("relayed by", process.pid);';
    const { task, start, go } = application(t, { prelude: log + prelude });
    const worker = start();
    const job = await running(worker, task, "hold");

    await until(() => worker.output.includes("relayed by"));
    const relay = Number(/relayed by (\d+)/.exec(worker.output)[1]);
    assert.notEqual(relay, job.pid);
    process.kill(relay, "SIGKILL");
    go();
    assert.equal(await job.result(), 1);
    worker.child.kill("SIGTERM");
    assert.equal(await worker.exited, 0);
  });
}

test("the app's tracer records the settlements", async (t) => {
  const prelude = `
    const request = async ({ span, ...request }, _url, send) => {
      const response = await send(request);
      if (span?.action) console.log("span", span.action, span.messages[0].id);
      return response;
    };
    const tracing = { request, process: (message, _url, run) => (console.log("span process", message.id), run()) };`;
  const { task, start } = application(t, { prelude, app: "new App({ tracing })" });
  const worker = start();

  const { id } = await task.enqueue("pid");
  await until(() => worker.output.includes(`span process ${id}`) && worker.output.includes(`span ack ${id}`));
});
