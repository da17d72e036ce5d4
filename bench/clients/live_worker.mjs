// The TypeScript worker of `live.py`, which describes the arguments.

import { setTimeout as sleep } from "node:timers/promises";

import { App } from "../../clients/typescript/dist/tasks/index.js";

const [port, concurrency] = process.argv.slice(2).map(Number);
const app = new App(`http://127.0.0.1:${port}`);

function now() {
  return (performance.timeOrigin + performance.now()) / 1000;
}

app.task("wait", async (_input, { step }) => {
  await step.waitForSignal("wait", "go");
  return now();
});

app.task("speak", async ({ words, interval }, { step }) => {
  for (let word = 0; word < words; word++) {
    step.emit(now());
    await sleep(interval * 1000);
  }
});

await app.run({ concurrency, logger: { ...console, info: () => {} } });
