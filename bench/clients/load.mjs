// One TypeScript load of `job_queues.py`, which describes the arguments.

import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

import { App } from "../../clients/typescript/dist/tasks/index.js";

const [queue, port, action] = process.argv.slice(2, 5);
const [size, seconds] = process.argv.slice(5).map(Number);
const INPUT = { to: "x".repeat(240) };
const NAMES = times(action === "spread" ? 100 : 1, (number) => `job${number}`);
/** The first is the warm-up. */
const WINDOWS_MS = [500, seconds * 1000];
const BACKLOG_MAX = 30_000 * seconds;
const [PARENTS, CHILDREN] = [100, 100];
const KEYS = 100;
let done = 0;

function times(length, make) {
  return Array.from({ length }, (_, number) => make(number));
}

async function handle() {
  if (action !== "result") done++;
  return action === "result" || action === "flows" ? 1 : undefined;
}

function sumUp(results) {
  if (results.reduce((sum, result) => sum + result) !== CHILDREN) throw new Error("a parent lacks a result");
  done++;
}

function openTasks() {
  const app = new App(`http://127.0.0.1:${port}`);
  if (action === "middleware") app.use(async (_job, next) => await next());
  const ordered = action === "ordered";
  const tasks = NAMES.map((name) => app.task(name, { ordered }, handle));

  async function flow(_input, { step }) {
    const inputs = times(CHILDREN, () => INPUT);
    sumUp(await step.wait("results", await step.map("children", tasks[0], inputs)));
  }
  async function steps(_input, { step }) {
    for (let number = 0; number < size; number++) await step.run(`step ${number}`, () => number);
    done += size;
  }
  const parent = { flows: flow, steps }[action];
  const first = parent ? [app.task("parent", parent)] : tasks;

  // The driver takes each line of the output for a mark.
  const logger = { ...console, info: () => {} };
  return {
    enqueue: (number) => first[number % first.length].enqueue(INPUT, ordered ? { key: `key${number % KEYS}` } : {}),
    result: (job) => job.result(),
    work: (concurrency) => app.run({ concurrency, logger }),
  };
}

async function openBullMQ() {
  // Only `require` looks in NODE_PATH.
  const { FlowProducer, Queue, QueueEvents, Worker } = createRequire(import.meta.url)("bullmq");
  const connection = { host: "127.0.0.1", port: Number(port) };

  if (action === "flows") {
    const flows = new FlowProducer({ connection });
    const children = times(CHILDREN, () => ({ name: "child", queueName: "jobs", data: INPUT }));
    const run = async (job) => (job.name === "child" ? handle() : sumUp(Object.values(await job.getChildrenValues())));
    return {
      enqueue: () => flows.add({ name: "parent", queueName: "jobs", data: INPUT, children }),
      work: (concurrency) => new Worker("jobs", run, { connection, concurrency }),
    };
  }

  const producer = new Queue("jobs", { connection }).setMaxListeners(0);
  const events = action === "result" ? new QueueEvents("jobs", { connection }) : undefined;
  await events?.waitUntilReady();
  return {
    enqueue: (number) => producer.add(NAMES[number % NAMES.length], INPUT),
    result: (job) => job.waitUntilFinished(events),
    work: (concurrency) => new Worker("jobs", handle, { connection, concurrency }),
  };
}

async function until(condition) {
  while (!condition()) await sleep(5);
}

/** Ends early if the backlog runs out. */
async function markWindow(backlog = Infinity) {
  await until(() => done > 0);
  for (const [index, share] of [0.4, 0.95].entries()) {
    const endsAt = performance.now() + WINDOWS_MS[index];
    await until(() => done >= backlog * share || performance.now() >= endsAt);
    console.log(done);
  }
}

/** Each step of a job is slower than the last if their cost grows, so only whole jobs count. */
async function markJobs() {
  for (const lengthMs of WINDOWS_MS) {
    const endsAt = performance.now() + lengthMs;
    while (performance.now() < endsAt) await result(await enqueue(0));
    console.log(done);
  }
}

async function keepCalling() {
  for (; ; done++) {
    const job = await enqueue(0);
    if (action === "result") await result(job);
  }
}

/** The limit on the time keeps the backlog of a slower queue short. */
async function fill() {
  const endsAt = performance.now() + seconds * 1000;
  let stored = 0;
  for (; stored < BACKLOG_MAX && performance.now() < endsAt; stored += 500) await Promise.all(times(500, enqueue));
  return stored;
}

const { enqueue, result, work } = await { MortarMQ: openTasks, BullMQ: openBullMQ }[queue]();
if (action === "enqueue" || action === "result") {
  if (action === "result") work(size);
  times(size, keepCalling);
  await markWindow();
} else if (action === "flows") {
  work(size);
  console.log(done);
  await Promise.all(times(PARENTS, enqueue));
  await until(() => done >= PARENTS * (CHILDREN + 1));
  console.log(done);
} else if (action === "steps") {
  work(1);
  await markJobs();
} else {
  const backlog = await fill();
  work(size);
  await markWindow(backlog);
}
process.exit(0);
