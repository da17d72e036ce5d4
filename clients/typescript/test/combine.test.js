// Concurrent publishes share requests, and a busy worker settles and receives in one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "mortarmq";

import { batchOf, broker, client, counters, drain, newTopic, serve, start, until } from "./support.js";

/** A client behind a proxy. `intercept` gets the URL and a function that forwards it, and returns the response. */
async function relay(t, intercept = (_url, forward) => forward()) {
  const routes = [];
  const { url } = await serve(t, async ({ url, method, headers }, body, response) => {
    routes.push(url.split("?")[0].split("/").at(-1));
    const forward = () => fetch(broker.url + url, { method, headers, body: body.length ? body : null });
    const forwarded = await intercept(url, forward, routes.length);
    response.writeHead(forwarded.status).end(await forwarded.text());
  });
  return { own: new Client(url), routes };
}

const all = (own, topic, values, options) =>
  Promise.all(values.map((value) => own.publish(topic, value, options).catch((error) => error)));
const texts = async (topic) => (await client.peek(topic, { limit: 5000 })).map((message) => message.text());
const badGateway = () => new Response("", { status: 502 });

test("each call learns the place of its own message", async (t) => {
  const [topic, { own, routes }] = [await newTopic(), await relay(t)];
  const values = Array.from({ length: 2500 }, (_, index) => `é${index}`);
  const [results, stored] = [await all(own, topic, values), await texts(topic)];
  assert.deepEqual([results.map(({ sequence }) => stored[sequence - 1]), routes.length], [values, 7]);
});

test("a value is sent as it was at the call", async () => {
  const [topic, value] = [await newTopic(), [1]];
  const published = client.publish(topic, value);
  value.push(2);
  await published;
  assert.deepEqual(await texts(topic), ["[1]"]);
});

test("P3: calls with one idempotency key store one message", async () => {
  const topic = await newTopic();
  const results = await all(client, topic, ["a", "a"], { idempotencyKey: "k" });
  assert.deepEqual([results.map((it) => it.deduplicated), await texts(topic)], [[false, true], ["a"]]);

  const [repeat, other] = await all(client, topic, ["a", "b"], { idempotencyKey: "k" });
  assert.deepEqual([repeat.deduplicated, other.code], [true, "JOB_CONFLICT"]);
});

test("P2: an invalid or oversized message fails alone", async () => {
  const topic = await newTopic({ max_message_bytes: 1000 });
  const results = await all(client, topic, ["a", "", "x".repeat(2000), "y".repeat(2 ** 21), NaN, "b"]);
  const stored = await texts(topic);
  assert.deepEqual(
    results.map((it) => it.name ?? stored[it.sequence - 1]),
    ["a", "InvalidRequestError", "InvalidRequestError", "InvalidRequestError", "TypeError", "b"],
  );
  assert.equal(stored.length, 2);
});

test("P3: a shared request whose response is lost is stored once", async (t) => {
  const topic = await newTopic();
  const { own } = await relay(t, (_url, forward, count) => (count === 1 ? forward().then(badGateway) : forward()));
  const results = await all(own, topic, ["a", "b"]);
  assert.deepEqual(
    [results.map((it) => it.deduplicated), await texts(topic)],
    [
      [true, true],
      ["a", "b"],
    ],
  );
});

test("P2: a refusal does not undo the unknown outcome of a shared request", async (t) => {
  const topic = await newTopic();
  const { own } = await relay(t, async (_url, forward, count) => {
    const response = await forward();
    return count === 1 ? client.deleteTopic(topic).then(badGateway) : response;
  });
  const [a, b] = await all(own, topic, ["a", "b"]);
  assert.deepEqual([a.outcome, b.outcome], ["unknown", "unknown"]);
  assert.notEqual(a.idempotencyKey, b.idempotencyKey);
});

test("a request that hangs holds up no other publish", async (t) => {
  const topic = await newTopic();
  let second;
  const { own, routes } = await relay(t, (_url, forward, count) =>
    count === 1 ? until(() => second).then(() => forward()) : forward(),
  );
  const first = own.publish(topic, 1);
  await until(() => routes.length);
  second = await own.publish(topic, 2);
  assert.deepEqual([second.sequence, (await first).sequence, routes.length], [1, 2, 2]);
});

test("requests use the dispatcher of fetch, without the cost of fetch", async (t) => {
  const topic = await newTopic();
  const { mock } = t.mock.method(globalThis[Symbol.for("undici.globalDispatcher.1")], "dispatch");
  await client.publish(topic, 1);
  assert.deepEqual(Object.keys(mock.calls[0].arguments[0].headers), ["x-narad-client", "user-agent", "content-type"]);
});

test("a header that a dispatcher adds stays with its attempt", async (t) => {
  const [topic, dispatcher, added] = [await newTopic(), globalThis[Symbol.for("undici.globalDispatcher.1")], []];
  const { own } = await relay(t, (_url, forward, count) => (count === 1 ? badGateway() : forward()));
  const dispatch = dispatcher.dispatch.bind(dispatcher);
  t.mock.method(dispatcher, "dispatch", (request, handler) => {
    if (request.origin !== broker.url) added.push((request.headers.via ??= `${added.length}`));
    return dispatch(request, handler);
  });
  await own.publish(topic, 1);
  assert.deepEqual(added, ["0", "1"]);
});

/** A client behind a proxy. `intercept` gets each body of `POST /v1/work`, and may change it. */
async function relayWork(t, intercept) {
  const { url } = await serve(t, async ({ url, method, headers }, body, response) => {
    const work = url.endsWith("/work") ? JSON.parse(body) : undefined;
    if (work) await intercept(work);
    delete headers["content-length"];
    const forwarded = await fetch(broker.url + url, { method, headers, body: JSON.stringify(work) });
    response.writeHead(forwarded.status).end(await forwarded.text());
  });
  return new Client(url);
}

test("a busy worker needs one request per job", async (t) => {
  const [topic, seen, requests] = [await newTopic(), [], []];
  const own = await relayWork(t, ({ settle }) => requests.push(settle[0]?.action ?? "poll"));
  await client.publishBatch(topic, batchOf(20));
  await drain(t, topic, (message) => void seen.push(message.json()), { client: own });
  assert.deepEqual(seen, [...Array(20).keys()]);
  assert.deepEqual(requests.slice(0, 21), ["poll", ...Array(20).fill("ack")]);
});

test("a worker polls if its ack receives nothing", async (t) => {
  const [topic, asked] = [await newTopic(), []];
  const own = await relayWork(t, (work) => {
    if (work.settle.length === 0) return;
    asked.push(work.receive);
    delete work.receive;
  });
  await client.publishBatch(topic, batchOf(3));
  await drain(t, topic, () => undefined, { client: own });
  assert.deepEqual([await counters(topic), asked.filter(Boolean).length], [{ delivered: 3 }, 1]);
});

test("a stopping worker releases what its last ack received", async (t) => {
  const topic = await newTopic();
  const own = await relayWork(t, ({ settle }) => settle.length > 0 && sleep(200, void worker.stop()));
  await client.publishBatch(topic, batchOf(3));
  const { worker, done } = start(t, topic, () => undefined, { client: own });
  await done;
  assert.deepEqual(await counters(topic), { delivered: 1, depth: 2 });
});
