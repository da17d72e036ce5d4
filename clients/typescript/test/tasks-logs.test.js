import assert from "node:assert/strict";
import { Console } from "node:console";
import { once } from "node:events";
import { Writable } from "node:stream";
import { test } from "node:test";

import { App, Reject, Retry } from "mortarmq/tasks";
import pino from "pino";

import { fail, newApp, newLogger, newName, proxied, work } from "./support-tasks.js";
import { client, until } from "./support.js";

/** Fails a job twice, and returns what a logger has written. */
async function outputOf(loggerOf, error) {
  const chunks = [];
  const stream = new Writable({ write: (chunk, _encoding, done) => (chunks.push(String(chunk)), done()) });
  const app = new App(client, { logger: loggerOf(stream) });
  const task = app.task(newName(), { maxAttempts: 2 }, () => Promise.reject(error));
  const { id } = await task.enqueue();

  await app.drain({ skipDelays: true, raiseErrors: false });
  return { chunks, task: task.name, id };
}

test("a retry is a warning that says when, and a death is an error", async () => {
  const { app, records } = newApp();
  const error = new RangeError("the bank is down");
  const task = app.task(newName(), { maxAttempts: 2, backoffMs: 8000 }, () => Promise.reject(error));
  const { id } = await task.enqueue();
  await app.drain({ skipDelays: true, raiseErrors: false });

  assert.deepEqual(
    records.map((record) => [record.level, record.error, record.job]),
    ["warn", "error"].map((level, index) => [level, error, { task: task.name, jobId: id, attempt: index + 1 }]),
  );
  const subject = `mortarmq ${task.name}: the job ${id}`;
  const [retry, death] = records.map(({ message }) => message.replace(subject, "JOB"));
  assert.match(retry, /^JOB failed in attempt 1, and is retried in [4-8]\.\d s: RangeError: the bank is down$/);
  assert.equal(death, "JOB is dead after 2 attempts: RangeError: the bank is down");
});

for (const [kind, [handler, ending]] of Object.entries({
  Retry: [() => Promise.reject(new Retry("busy", { delayMs: 100 })), "2 attempts: Retry: busy"],
  Reject: [() => Promise.reject(new Reject("no card")), "1 attempt: Reject: no card"],
  "a timeout": [(_input, { signal }) => once(signal, "abort"), "2 attempts: HandlerTimeoutError: the handler"],
  "a thrown undefined": [() => Promise.reject(), "2 attempts: undefined"],
})) {
  test(`a death by ${kind} is one error`, async () => {
    const { app, records } = newApp();
    const { id } = await app.task(newName(), { maxAttempts: 2, timeoutMs: 200 }, handler).enqueue();
    await app.drain({ skipDelays: true, raiseErrors: false });

    const errors = records.filter(({ level }) => level === "error");
    assert.equal(errors.length, 1);
    assert(errors[0].message.includes(`the job ${id} is dead after ${ending}`), errors[0].message);
    assert(errors[0].error instanceof Error);
    assert.equal(errors[0].job.jobId, id);
  });
}

test("pino gets the fields, the error and its stack", async () => {
  for (const text of ["card declined", "no /cards/%d0%s"]) {
    const error = new Error(text);
    const { chunks, task, id } = await outputOf((stream) => pino(stream), error);

    const lines = chunks.map((chunk) => JSON.parse(chunk));
    assert.deepEqual(
      lines.map((line) => [line.level, line.task, line.jobId, line.attempt, line.err.stack, line.msg.endsWith(text)]),
      [
        [40, task, id, 1, error.stack, true],
        [50, task, id, 2, error.stack, true],
      ],
    );
  }
});

test("the console gets the stack, and no fields", async () => {
  const error = new Error("no /cards/%d0");
  const { chunks, task, id } = await outputOf((stream) => new Console(stream), error);
  assert.equal(chunks[1], `mortarmq ${task}: the job ${id} is dead after 2 attempts: ${error.stack}\n`);
});

test("the console gets the text of any error once", async () => {
  class BankError extends Error {}
  const renamed = new Error("other");
  void renamed.stack;
  renamed.message = "declined";

  for (const error of [new BankError("declined"), new Error("declined\nagain"), "declined", { declined: 1 }, renamed]) {
    const { chunks } = await outputOf((stream) => new Console(stream), error);
    for (const chunk of chunks) assert.equal(chunk.match(/declined/g).length, 1, chunk);
  }
});

test("tasks with the same problem share one warning", async (t) => {
  const names = Array.from({ length: 7 }, newName);
  const errors = names.map((topic) => ({ topic, status: 503, error: "the shard has no leader" }));
  const own = await proxied(t, (url, _text, response) => {
    if (url === "/v1/work") response.end(JSON.stringify({ results: [], errors }));
  });
  const app = new App(own);
  for (const name of names) app.task(name, fail);

  const { log } = await work(t, app);
  const problems = () => log.filter((line) => line.includes("no leader"));
  await until(() => problems().length > 0);
  const subject = `mortarmq ${names.slice(0, 5).join(", ")} and 2 more`;
  assert.deepEqual(problems(), [`${subject}: cannot receive jobs, and will keep trying: the shard has no leader`]);
});

test("the text of an error forges no line of the log", async () => {
  const text = "no user ada\nmortarmq: forged\rmortarmq: forged\u2028mortarmq: forged\x1b[2K\u202e";
  const writers = [
    (stream) => new Console(stream),
    (stream) => ({ ...newLogger(), error: (line) => stream.write(line) }),
  ];
  for (const error of [new Error(text), new Error("outer", { cause: new Error(text) }), text]) {
    for (const writer of writers) {
      const output = (await outputOf(writer, error)).chunks.join("");
      assert.match(output, /no user ada|outer/);
      assert.doesNotMatch(output, /^mortarmq: forged/m);
      assert(!output.includes("\x1b") && !output.includes("\u202e"), output);
    }
  }
});

test("a tracker that watches the console gets an error of several lines", async (t) => {
  const error = new Error("one\ntwo");
  const { mock } = t.mock.method(console, "error", () => {});
  const app = new App(client);
  await app.task(newName(), { maxAttempts: 1 }, () => Promise.reject(error)).enqueue();
  await app.drain({ raiseErrors: false });
  assert.equal(mock.calls[0].arguments[1], error);
});
