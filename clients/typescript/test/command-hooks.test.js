// The app's hooks, logger and `onDead` handlers under the command, whose parent never imports them.

import assert from "node:assert/strict";
import { test } from "node:test";

import { application } from "./support-command.js";
import { until } from "./support.js";

/** An application whose app the statements change. */
function withApp(t, statements, { app = "new App()", prelude = "" } = {}) {
  return application(t, { prelude: `${prelude} const own = ${app}; ${statements}`, app: "own" });
}

const HOOKS = `
  own.onStart(() => console.log("hook start in", process.pid));
  own.onStop(() => sleep(100).then(() => console.log("hook stop in", process.pid)));`;

async function stop(worker) {
  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0, worker.output);
}

function eventsOf({ output }, pid) {
  return Array.from(output.matchAll(new RegExp(`(\\w+) in ${pid}\\b`, "g")), ([, event]) => event);
}

test("each process runs the hooks around its jobs", async (t) => {
  const { task, start } = withApp(t, HOOKS);
  const worker = start("--max-jobs", "2");
  const pids = [];
  for (let count = 0; count < 3; count++) pids.push(await (await task.enqueue("pid")).result());

  await stop(worker);
  assert.deepEqual(eventsOf(worker, pids[0]), ["start", "pid", "pid", "stop"]);
  assert.deepEqual(eventsOf(worker, pids[2]), ["start", "pid", "stop"]);
});

test("the process that relays requests runs no hook", async (t) => {
  const prelude = "const original = fetch; globalThis.fetch = (...args) => original(...args);";
  const { task, start } = withApp(t, HOOKS, { prelude });
  const worker = start();
  await (await task.enqueue("pid")).result();

  await stop(worker);
  assert.match(worker.output, /relays the requests/);
  assert.equal(worker.output.match(/hook start/g).length, 1);
});

test("a stop hook has the grace period", async (t) => {
  const slow = 'own.onStop(() => sleep(5500).then(() => (console.log("slow hook"), sleep(3_600_000))));';
  const worker = withApp(t, slow).start("--grace-ms", "7000");
  await until(() => worker.output.includes(" serves "));

  await stop(worker);
  assert.match(worker.output, /slow hook/);
});

test("a start hook that fails ends the command", async (t) => {
  const worker = withApp(t, 'own.onStart(() => Promise.reject(new Error("no database")));').start();
  assert.equal(await worker.exited, 1);
  assert.match(worker.output, /no database/);
  assert.doesNotMatch(worker.output, / serves /);
});

test("a crash reaches onDead, and the app's logger as one error", async (t) => {
  const onDead = 'own.onDead(({ id, error }) => log.info({ dead: id, error }, "handled"));';
  const prelude = 'import pino from "pino"; const log = pino(pino.destination({ sync: true }));';
  const { task, start } = withApp(t, onDead, { prelude, app: "new App({ logger: log })" });
  const job = await task.enqueue("exit");
  const worker = start();
  await until(() => worker.output.includes("handled"));
  await stop(worker);

  const lines = worker.output.split("\n").filter((line) => line && !line.startsWith("running exit"));
  const records = lines.map((line) => JSON.parse(line));
  const errors = records.filter(({ level }) => level >= 50);
  assert.deepEqual(
    errors.map(({ task, jobId, attempt }) => [task, jobId, attempt]),
    [[task.name, job.id, 1]],
  );
  assert.match(errors[0].msg, /is dead after 1 attempt: WorkerLostError: its process ended with status 7/);
  assert.match(records.find(({ dead }) => dead === job.id).error, /status 7/);
  assert.match(records.at(-1).msg, /has stopped/);
});

test("a crash reaches a tracker that watches the app's console", async (t) => {
  const { task, start } = withApp(t, 'console.error = (message) => console.log("tracked:", message);');
  const job = await task.enqueue("exit");
  const worker = start();
  await until(() => worker.output.includes(`tracked: mortarmq ${task.name}: the job ${job.id} is dead`));
});
