import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "mortarmq/tasks";

import { COMMAND, newName, polls, startNode, work, writeFiles } from "./support-tasks.js";
import { client, until } from "./support.js";

/** An application whose task `hold` runs until the file `go` exists, and blocks the event loop if its input says so. */
function application(t) {
  const hold = newName();
  const pid = newName();
  const source = `
    import { existsSync } from "node:fs";
    import { setTimeout as sleep } from "node:timers/promises";
    import { App } from "mortarmq/tasks";

    export const app = new App();
    app.task("${pid}", () => process.pid);
    app.task("${hold}", async ({ blocks }) => {
      console.log("holding");
      while (!existsSync("go")) {
        if (blocks) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
        else await sleep(10);
      }
      return { pid: process.pid, ppid: process.ppid };
    });
    setInterval(() => {}, 1000);`;
  const directory = writeFiles(t, { "tasks.js": source });

  const producer = new App(client);
  return {
    hold: producer.task(hold, () => {}),
    pid: producer.task(pid, () => process.pid),
    producer,
    start: (...flags) => startNode(t, directory, COMMAND, "tasks.js", ...flags),
    go: () => writeFileSync(join(directory, "go"), ""),
  };
}

function count(worker, text) {
  return worker.output.split(text).length - 1;
}

test("SIGTERM finishes the running job", async (t) => {
  const { hold, pid, start, go } = application(t);
  const job = await hold.enqueue();
  const worker = start("--task", hold.name, "--concurrency", "2");
  await until(() => count(worker, "holding"));
  assert.match(worker.output, new RegExp(`serves ${hold.name} with concurrency 2`));
  await assert.rejects(client.getTopic(pid.name), { code: "UNKNOWN_TOPIC" });

  worker.child.kill("SIGTERM");
  await until(() => count(worker, "is stopping"));
  go();
  assert.equal(await worker.exited, 0);
  assert.equal((await job.result()).ppid, worker.child.pid);
});

test("a blocked worker leaves jobs to an idle one", async (t) => {
  const { hold, pid, producer, start, go } = application(t);
  const worker = start("--concurrency", "1");
  await until(async () => count(worker, "serves") && polls(pid.name));
  await hold.enqueue({ blocks: true });
  await until(() => count(worker, "holding"));

  const job = await pid.enqueue();
  await work(t, producer, { tasks: [pid.name] });
  assert.equal(await job.result(), process.pid);
  assert.equal((await job.status()).attempts, 1);
  go();
});

test("processes run blocking jobs in parallel", async (t) => {
  const { hold, start, go } = application(t);
  const jobs = [await hold.enqueue({ blocks: true }), await hold.enqueue({ blocks: true })];
  const worker = start("--processes", "2");
  await until(() => count(worker, "holding") === 2);

  worker.child.kill("SIGTERM");
  go();
  assert.equal(await worker.exited, 0);
  assert.notEqual((await jobs[0].result()).pid, (await jobs[1].result()).pid);
});

test("no process is left behind", async (t) => {
  const worker = application(t).start("--processes", "2");
  await until(() => count(worker, "serves") === 2);

  worker.child.kill("SIGKILL");
  assert.equal(await worker.exited, null);
  assert.equal(count(worker, "has stopped"), 2);
});

test("a killed process is replaced", async (t) => {
  const worker = application(t).start("--processes", "2");
  await until(() => count(worker, "serves") === 2);

  process.kill(Number(/worker (\d+) serves/.exec(worker.output)[1]), "SIGKILL");
  await until(() => count(worker, "serves") === 3 || worker.child.exitCode !== null);
  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.equal(count(worker, "has stopped"), 2);
});

for (const processes of ["1", "2"]) {
  test(`a second signal ends a worker with --processes ${processes}`, async (t) => {
    const { hold, start } = application(t);
    await hold.enqueue();
    const worker = start("--processes", processes, "--grace-ms", "4000");
    await until(() => count(worker, "holding"));

    // The signal that `npx` forwards does not count.
    worker.child.kill("SIGINT");
    await until(() => count(worker, "is stopping"));
    worker.child.kill("SIGINT");
    await sleep(1100);
    worker.child.kill("SIGTERM");
    assert.equal(await worker.exited, 143);
    assert.doesNotMatch(worker.output, /grace period/);
  });
}

test("in one process, timeoutMs lets a job block for more than five leases", async (t) => {
  const run = async (timeoutMs) => {
    const name = newName();
    const source = `
      import { App } from "mortarmq/tasks";
      export const app = new App();
      app.task("${name}", { leaseMs: 1000, maxAttempts: 1, timeoutMs: ${timeoutMs} }, () =>
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 7000));
      await app.run();`;
    const worker = startNode(t, writeFiles(t, { "tasks.js": source }), "tasks.js");
    // A long poll shows that the standby thread has started, which can take a whole lease on a busy machine.
    await until(async () => count(worker, "serves") && polls(name));
    return { worker, job: await new App(client).task(name, () => {}).enqueue() };
  };
  const [patient, plain] = await Promise.all([run(20_000), run(undefined)]);

  assert.equal(await patient.job.result(), "timed-out");
  await until(() => count(plain.worker, "lost 1 leases"));
  assert.match(plain.worker.output, /lost 1 leases.*timeoutMs/);
});

test("mistakes are explained", async (t) => {
  const one = 'import { App } from "mortarmq/tasks"; export const app = new App(); app.task("only", () => {});';
  const two = `${one} export default new App();`;
  const directory = writeFiles(t, { "none.js": "", "one.js": one, "two.js": two, "enum.ts": "enum A {}" });

  for (const [args, message] of [
    [[], /expected one FILE/],
    [["missing.js"], /does not exist/],
    [["none.js"], /exports no App/],
    [["two.js"], /exports 2 apps/],
    [["enum.ts"], /NODE_OPTIONS="--import tsx" node_modules\/.bin\/mortarmq-worker enum.ts/],
    [["one.js", "--concurrency", "0"], /--concurrency must be/],
    [["one.js", "--queue", "a"], /Unknown option/],
    [["one.js", "--task", "typo"], /unknown task "typo"; expected one of only/],
  ]) {
    const worker = startNode(t, directory, COMMAND, ...args);
    assert.notEqual(await worker.exited, 0);
    assert.match(worker.output, message);
  }
});
