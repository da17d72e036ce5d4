import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Worker } from "mortarmq";
import { Broker } from "mortarmq/testing";

// Many tests reach it through a proxy, or from a child process.
process.env.MORTARMQ_TEST_REAL_BROKER = "1";
export const broker = await Broker.start({ redirectApps: false });
export const client = broker.client();
after(() => broker.stop());

let topics = 0;

/** A topic with one partition, whose group retries without a backoff. */
export async function newTopic(settings) {
  return (await client.createTopic(`topic${topics++}`, { partitions: 1, retry_backoff_base_ms: 0, ...settings })).name;
}

export function batchOf(count, keyOf = () => undefined) {
  return Array.from({ length: count }, (_, value) => ({ value, key: keyOf(value) }));
}

/** Starts a worker that ends with the test. `log` collects its warnings and errors. */
export function start(t, topic, handler, { client: own = client, untilEmpty, ...options } = {}) {
  const log = [];
  const logger = { warn: (text) => log.push(text), error: (text) => log.push(text) };
  const worker = new Worker(own, topic, handler, { logger, ...options });
  t.after(() => worker.stop());
  return { worker, log, done: worker.run({ untilEmpty }) };
}

/** Runs a worker until its group is empty. */
export function drain(t, topic, handler, options) {
  return start(t, topic, handler, { ...options, untilEmpty: true }).done;
}

/** The counters of a topic's queue that are not 0. */
export async function counters(topic, own = client) {
  const { delivered, dlq, depth, in_flight } = await own.getGroup(topic);
  return Object.fromEntries(Object.entries({ delivered, dlq, depth, in_flight }).filter(([, count]) => count));
}

export async function until(condition, timeoutMs = 30_000) {
  const deadline = performance.now() + timeoutMs;
  while (!(await condition())) {
    assert(performance.now() < deadline, `${condition} is still false after ${timeoutMs} ms`);
    await sleep(10);
  }
}

/** A server on loopback that ends with the test. `respond` gets the request, its body and the response. */
export async function serve(t, respond) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const body = await buffer(request);
    requests.push(body.toString());
    respond(request, body, response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const close = () => {
    server.close();
    server.closeAllConnections();
  };
  t.after(close);
  return { url: `http://127.0.0.1:${server.address().port}`, requests, close };
}

/** A server that sends these responses of status, body and headers in turn, and repeats the last. */
export function stub(t, ...responses) {
  return serve(t, (_request, _body, response) => {
    const [status, body, headers] = responses.length > 1 ? responses.shift() : responses[0];
    response.writeHead(status, headers).end(body);
  });
}

/** The URL of a port on which nothing listens. */
export async function downUrl(t) {
  const server = await serve(t, () => {});
  server.close();
  return server.url;
}

export function failure(status, code, outcome, fields) {
  return [status, JSON.stringify({ error: `some ${code}`, code, outcome, ...fields })];
}
