// One TypeScript load of `job_queues.py`, which describes the arguments.

import { createRequire } from "node:module";

import { Client, Worker } from "../../clients/typescript/dist/index.js";
import { App } from "../../clients/typescript/dist/tasks/index.js";

const [queue, port, action] = process.argv.slice(2, 5);
const [concurrency, jobs] = process.argv.slice(5).map(Number);
const JOB = { text: "x".repeat(245) };
let done = 0;

function count() {
  if (++done === Math.floor(jobs / 5) || done === jobs) console.log(done);
  if (done === jobs) process.exit(0);
}

async function openMortarMQ() {
  const client = new Client(`http://127.0.0.1:${port}`);
  await client.createTopic("jobs");
  return {
    enqueue: () => client.publish("jobs", JOB),
    work: () => new Worker(client, "jobs", async (message) => count(message.json()), { concurrency }).run(),
  };
}

function openTasks() {
  const app = new App(`http://127.0.0.1:${port}`);
  const task = app.task("jobs", async ({ text }) => {
    count();
    return text.length;
  });
  // The driver takes each line of the output for a mark.
  const logger = { ...console, info: () => {} };
  return { enqueue: () => task.enqueue(JOB), work: () => app.run({ concurrency, logger }) };
}

function openBullMQ() {
  // Only `require` looks in NODE_PATH.
  const bullmq = createRequire(import.meta.url)("bullmq");
  const connection = { host: "127.0.0.1", port: Number(port) };
  const producer = new bullmq.Queue("jobs", { connection });
  return {
    enqueue: () => producer.add("job", JOB),
    work: () => new bullmq.Worker("jobs", async (job) => count(job.data), { connection, concurrency }),
  };
}

const QUEUES = { MortarMQ: openMortarMQ, "MortarMQ tasks": openTasks, BullMQ: openBullMQ };
const { enqueue, work } = await QUEUES[queue]();
if (action === "enqueue") {
  await Promise.all(
    Array.from({ length: concurrency }, async () => {
      for (;;) count(await enqueue());
    }),
  );
} else {
  for (let stored = 0; stored < jobs; stored += 500) await Promise.all(Array.from({ length: 500 }, enqueue));
  await work();
}
