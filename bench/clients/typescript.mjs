// Compares the client with a bare fetch loop, in alternating runs against one broker.
// It prints the median rates, and the median ratio of neighboring runs.
//
// Usage: bench/run target/release/mortarmq clients

import assert from "node:assert/strict";

import { Worker } from "../../clients/typescript/dist/index.js";
import { Broker } from "../../clients/typescript/dist/testing.js";

const [RUNS, BATCHES, BATCH] = [25, 100, 100];
const MESSAGES = BATCHES * BATCH;
/** Each is 256 bytes of JSON. */
const VALUES = Array.from({ length: BATCH }, (_, index) => ({ id: 1000 + index, text: "x".repeat(235) }));

const broker = await Broker.start();
const client = broker.client();

/** @type {(route: string, body?: object) => Promise<any>} */
async function call(route, body) {
  const init = { method: body ? "POST" : "GET", headers: { "x-narad-client": "bench" }, body: JSON.stringify(body) };
  const response = await fetch(`${broker.url}/v1/topics/bench/${route}`, init);
  assert(response.ok);
  return response.json();
}

/** @type {Record<string, (() => Promise<number>)[]>} Each step returns the time at which it ended. */
const sides = {
  bare: [
    async () => {
      for (let sent = 0; sent < BATCHES; sent++) {
        await call("produce/batch", { messages: VALUES.map((payload) => ({ payload })) });
      }
      return performance.now();
    },
    async () => {
      for (let remaining = MESSAGES; remaining > 0;) {
        /** @type {{ messages: { receipt_handle: string }[] }} */
        const { messages } = await call(`consume?max=${BATCH}&wait=1s`);
        await call("ack", { receipt_handles: messages.map((message) => message.receipt_handle) });
        remaining -= messages.length;
      }
      return performance.now();
    },
  ],
  client: [
    async () => {
      for (let sent = 0; sent < BATCHES; sent++) {
        const messages = VALUES.map((value) => ({ value }));
        await client.publishBatch("bench", messages);
      }
      return performance.now();
    },
    async () => {
      let [remaining, ended] = [MESSAGES, 0];
      /** @type {import("../../clients/typescript/dist/index.js").Handler} */
      const handle = (message) => {
        message.json();
        if (--remaining > 0) return;
        ended = performance.now();
        void worker.stop();
      };
      const worker = new Worker(client, "bench", handle, { prefetch: 2 * BATCH });
      await worker.run();
      return ended;
    },
  ],
};

/** @type {Record<string, number[][]>} */
const rates = { bare: [[], []], client: [[], []] };
for (let run = 0; run < RUNS; run++) {
  for (const [side, steps] of Object.entries(sides)) {
    await client.createTopic("bench");
    for (const [index, step] of steps.entries()) {
      const started = performance.now();
      rates[side][index].push((1000 * MESSAGES) / ((await step()) - started));
    }
    assert.equal((await client.getGroup("bench")).delivered, MESSAGES);
    await client.deleteTopic("bench");
  }
}
await broker.stop();

/** @type {(values: number[]) => number} */
const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];
for (const [index, step] of ["publish", "consume and ack"].entries()) {
  const [bare, ours] = [rates.bare[index], rates.client[index]];
  const ratio = median(ours.map((rate, run) => rate / bare[run])).toFixed(2);
  console.log(
    `TypeScript ${step}: bare ${median(bare).toFixed()}/s, client ${median(ours).toFixed()}/s, ratio ${ratio}`,
  );
}
