/* global afterEach, beforeEach, expect, jest, require, test */

const { execFileSync } = require("node:child_process");
const { readFile } = require("node:fs/promises");

const { Worker } = require("mortarmq");
const { App, JobFailedError } = require("mortarmq/tasks");
const { Broker } = require("mortarmq/testing");

const { app, add, refuse } = require("./tasks.js");

const logger = { info() {}, warn() {}, error() {} };
let broker;
beforeEach(async () => (broker = await Broker.start()));
afterEach(() => broker.stop());

test("a drain runs the jobs", async () => {
  const job = await add.enqueue({ a: 2, b: 3 });
  expect(await add.enqueued()).toStrictEqual([{ a: 2, b: 3 }]);
  await app.drain();
  expect(await job.result()).toBe(5);
});

test("Reject of a module that was loaded again is still one", async () => {
  jest.resetModules();
  const job = await refuse.enqueue();
  const again = require("./tasks.js");
  expect(again.app).not.toBe(app);
  await again.app.drain({ logger, raiseErrors: false });
  await expect(require("./tasks.js").app.job(job.id).result()).rejects.toThrow(JobFailedError);
});

test("a child process uses the test's broker", async () => {
  execFileSync(process.execPath, ["--eval", 'require("./tasks.js").add.enqueue({ a: 1, b: 1 })']);
  expect(await add.enqueued()).toHaveLength(1);
});

test("an error of Node.js is stored as an error", async () => {
  const client = broker.client();
  await client.createTopic("files", { max_attempts: 1 });
  await client.publish("files", "missing");
  await new Worker(client, "files", (message) => readFile(message.text()), { logger }).run({ untilEmpty: true });
  expect((await client.listDeadLetters("files"))[0].error).toMatch(/^Error: ENOENT.*'missing'$/);
});

test("a test with fake timers can enqueue", async () => {
  const task = new App().task("faked", () => {});
  jest.useFakeTimers();
  try {
    await task.enqueue(1);
    expect(await task.enqueued()).toEqual([1]);
  } finally {
    jest.useRealTimers();
  }
});
