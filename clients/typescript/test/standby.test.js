// The acks that the standby thread sends for a blocked worker.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import { test } from "node:test";
import { compileFunction } from "node:vm";
import * as threads from "node:worker_threads";

import { HOLD_MS } from "../dist/dispatcher/protocol.js";
import { Standby } from "../dist/standby/index.js";
import { Stage } from "../dist/standby/pages.js";
import { clockOrigin } from "../dist/standby/protocol.js";
import { THREAD_SOURCE } from "../dist/standby/source.js";
import { gate, newApp, newName, work } from "./support-tasks.js";
import { broker, stub, until } from "./support.js";

/** Runs the thread's code on this event loop, so that a test can stall it at an exact point. */
function startInline(url, port) {
  const parentPort = new EventEmitter();
  const require = createRequire(import.meta.url);
  const load = (name) => (name === "node:worker_threads" ? { ...threads, parentPort } : require(name));
  compileFunction(THREAD_SOURCE, ["require"])(load);

  const nodes = { urls: [url], headers: {}, timeoutMs: 60_000 };
  const topics = [{ name: "task", group: "default" }];
  parentPort.emit("message", { nodes, topics, port, progressAt: new Float64Array(1), origin: clockOrigin() });
}

test("a thread that stalls past the deadline still sends the ack with a result", async (t) => {
  const messages = ["a", "b"].map((receipt_handle) => ({ topic: "task", receipt_handle, lease_ms: 600_000 }));
  const server = await stub(t, [200, JSON.stringify({ messages })], [200, '{"results":[{"status":204}]}']);
  const { port1: worker, port2: thread } = new threads.MessageChannel();
  t.after(() => worker.close());
  startInline(server.url, thread);

  const ack = { action: "ack", result: "1" };
  let stages;
  t.mock.method(thread, "postMessage", ({ id, received: { shared } }) => {
    worker.postMessage({ id, index: 0, ack });
    ({ stages } = shared);
    stages.set([Stage.ended, Stage.started]);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * HOLD_MS);
  });
  worker.postMessage({ id: 1, request: { method: "POST", path: "/work", body: { receive: { max: 1 } } } });

  await until(() => server.requests.length === 2);
  assert.deepEqual(JSON.parse(server.requests[1]), { settle: [{ topic: "task", receipt_handle: "a", ...ack }] });
  await until(() => stages[0] === Stage.stored);
});

test("a lease that the thread's ack has ended is not reported as lost", async (t) => {
  const { receive } = Standby.prototype;
  let latest;
  t.mock.method(Standby.prototype, "receive", async function (...args) {
    const received = await receive.apply(this, args);
    if (received.body.messages?.length) latest = received;
    return received;
  });

  const { app } = newApp();
  const ended = gate();
  const task = app.task(newName(), async () => {
    // The worker's ack then gets 410 without `acked`, as when the broker has forgotten an earlier one.
    const [{ topic, receipt_handle }] = latest.body.messages;
    const body = JSON.stringify({ settle: [{ topic, receipt_handle, action: "dead" }] });
    const headers = { "content-type": "application/json", "x-narad-client": "test" };
    ended.open(await fetch(`${broker.url}/v1/work`, { method: "POST", headers, body }));
    latest.shared.stages[latest.first] = Stage.stored;
  });
  const { log, stop } = await work(t, app, { graceMs: 60_000 });
  await task.enqueue();
  assert.equal((await ended).status, 200);
  await stop();
  assert.doesNotMatch(log.join("\n"), /before their acks/);
});
