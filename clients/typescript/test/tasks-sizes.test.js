// Values at their limits, on each path that they take.

import assert from "node:assert/strict";
import { test } from "node:test";

import { App } from "mortarmq/tasks";

import { COMMAND, newApp, newLogger, newName, proxied, startNode, writeFiles } from "./support-tasks.js";
import { client } from "./support.js";

const MIB = 2 ** 20;
const largest = (index) => String(index).padEnd(MIB - 2, "x");

test("the largest values pass through the command as results, outcomes, cursors and states", async (t) => {
  const name = newName();
  const source = `
    import { App } from "mortarmq/tasks";
    export const app = new App({ name: "${name}" });
    const largest = (index) => String(index).padEnd(${MIB - 2}, "x");
    const child = app.task("child", (index) => largest(index));
    app.task("parent", { maxAttempts: 1 }, async (_input, { step }) => {
      const texts = await step.wait("texts", await step.map("children", child, [0, 1, 2, 3, 4, 5]));
      await step.save("cursor", largest(6));
      texts.push(await step.loop("loop", largest(7), (state) => step.done(state)));
      await step.sleep("nap", 100);
      texts.splice(6, 0, await step.load("cursor"));
      return largest(texts.filter((text, index) => text === largest(index)).length);
    });`;
  startNode(t, writeFiles(t, { "tasks.js": source }), COMMAND, "tasks.js");

  const job = await new App(client, { name }).task("parent", () => {}).enqueue();
  assert((await job.result({ timeoutMs: 60_000 })) === largest(8));
});

test("a step's value has at most 1 MiB", async () => {
  const task = newApp().app.task(newName(), (extra, { step }) => step.run("a", () => largest(0) + extra));
  assert.equal((await task("")).length, MIB - 2);
  await assert.rejects(task("x"), { name: "Reject", message: /1048577 bytes of JSON, and the limit is 1048576/ });
});

test("a job saves up to 64 MiB, and a resume reads that in pages", async (t) => {
  const pages = [];
  const own = await proxied(t, (url, text) => url.includes("before=") && pages.push(text.length));
  const app = new App(own, { logger: newLogger() });
  let calls = 0;
  let matches = 0;
  const task = app.task(newName(), async (_input, { step }) => {
    const steps = Array.from({ length: 63 }, (_, index) => step.run(`${index}`, () => (calls++, largest(index))));
    matches += (await Promise.all(steps)).filter((text, index) => text === largest(index)).length;
    await step.sleep("nap", 3_600_000);
    await step.run("excess", () => largest(0));
  });
  await task.enqueue();

  await assert.rejects(app.drain({ skipDelays: true }), /"excess" exceeds the job's limit of 67108864 saved bytes/);
  assert.deepEqual([calls, matches], [63, 126]);
  assert(pages.length >= 7 && Math.max(...pages) < 9 * MIB, String(pages));
});
