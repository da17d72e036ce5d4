// Concurrent writes share requests, and a busy worker settles and receives in one.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "mortarmq";
import { Broker } from "mortarmq/testing";

import { nodesOf } from "../dist/client/index.js";
import { send } from "../dist/request.js";
import { gate, savedBy } from "./support-tasks.js";
import { batchOf, broker, client, counters, drain, newTopic, serve, start, until } from "./support.js";

/** A client behind a proxy. `intercept` gets the URL and a function that forwards it, and returns the response. */
async function relay(t, intercept = (_url, forward) => forward()) {
  const routes = [];
  const { url } = await serve(t, async ({ url, method, headers }, body, response) => {
    routes.push(url.split("?")[0].split("/").at(-1));
    const forward = () => fetch(broker.url + url, { method, headers, body: body.length ? body : null });
    const forwarded = await intercept(url, forward, routes.length, body.toString());
    response.writeHead(forwarded.status).end(await forwarded.text());
  });
  return { own: new Client({ urls: url, timeoutMs: 600_000 }), routes };
}

const all = (own, topic, values, options) =>
  Promise.all(values.map((value) => own.publish(topic, value, options).catch((error) => error)));
const texts = async (topic) => (await client.peek(topic, { limit: 5000 })).map((message) => message.text());
const badGateway = () => new Response("", { status: 502 });
const newTopics = (count) => Promise.all(Array.from({ length: count }, () => newTopic()));
const outcomes = (calls) => Promise.all(calls.map((call) => call.catch((error) => error)));

async function lease(topic) {
  const response = await fetch(`${broker.url}/v1/topics/${topic}/consume?max=9`, {
    headers: { "x-narad-client": "t" },
  });
  return (await response.json()).messages.map((message) => message.receipt_handle);
}

function save(own, topic, receipt_handle, signal) {
  const request = { method: "POST", path: `/topics/${topic}/ack`, query: { receipt_handle, settle: "save" }, signal };
  const combinable = { kind: "save", topic, messages: 0 };
  return send(nodesOf(own), { ...request, body: { values: { a: 1 } }, combinable }).then(() => "saved");
}

test("each call learns the place of its own message", async (t) => {
  const [topic, { own, routes }] = [await newTopic(), await relay(t)];
  const values = Array.from({ length: 2500 }, (_, index) => `é${index}`);
  const [results, stored] = [await all(own, topic, values), await texts(topic)];
  assert.deepEqual([results.map(({ sequence }) => stored[sequence - 1]), routes.length], [values, 7]);
});

test("publishes to many topics share a request", async (t) => {
  const [topics, { own, routes }] = [await newTopics(3), await relay(t)];
  const sent = [1, 2, 3].flatMap((number) => topics.map((topic) => [topic, `${topic} ${number}`]));
  const results = await Promise.all(sent.map(([topic, value]) => own.publish(topic, value)));
  const stored = results.map(async ({ topic, sequence }) => [topic, (await texts(topic))[sequence - 1]]);
  assert.deepEqual([await Promise.all(stored), routes], [sent, ["writes"]]);
});

test("P2: a refused write fails alone", async (t) => {
  const [[source, target, other], { own, routes }] = [await newTopics(3), await relay(t)];
  const jobs = await client.publishBatch(source, batchOf(3));
  const [saving, committing, ended] = await lease(source);
  const commit = (own, handle) => own.ackAndPublish(source, [handle], target, batchOf(1));
  await commit(client, ended);

  const taken = [own.publish(other, "a"), save(own, source, saving), commit(own, committing)];
  const refused = [own.publish("missing", "b"), save(own, source, ended), commit(own, ended)];
  const [published, saved, [committed], ...errors] = await outcomes([...taken, ...refused]);

  assert.deepEqual([published.sequence, saved, committed.sequence, routes], [1, "saved", 2, ["writes"]]);
  assert.deepEqual(
    errors.map(({ status, outcome }) => `${status} ${outcome}`),
    ["404 refused", "410 refused", "410 refused"],
  );
  assert.deepEqual([errors[2].committed, await savedBy(jobs[0])], [true, { a: 1 }]);
});

test("a write without a grant fails alone, and clients share no request", async (t) => {
  const [token, password] = ["test-token-0123456789", "password-of-admin"];
  const sha256 = createHash("sha256").update(token).digest("hex");
  const tokens = [{ name: "web", sha256, grants: [{ action: "produce", patterns: ["a"] }] }];
  const secured = await Broker.start({ config: { tokens, admin_password: password }, redirectApps: false });
  t.after(() => secured.stop());
  const [admin, web] = [secured.client({ auth: { username: "admin", password } }), secured.client({ token })];
  for (const topic of "ab") await admin.createTopic(topic);

  const results = await outcomes([admin.publish("b", 1), web.publish("a", 1), web.publish("b", 1)]);
  assert.deepEqual(
    results.map((it) => it.code ?? it.topic),
    ["b", "a", "FORBIDDEN"],
  );
});

test("a full topic has its own requests until one succeeds", async (t) => {
  const topics = [await newTopic({ max_ready: 1 }), ...(await newTopics(2))];
  await client.publish(topics[0], "earlier");
  const { own, routes } = await relay(t, async (_url, forward, count) => {
    const response = await forward();
    if (count === 1) await client.updateTopic(topics[0], { max_ready: 100 });
    return response;
  });
  // No request counts as stalled.
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, "setTimeout", (call, ms, ...rest) => setTimeout(call, ms === 100 ? 60_000 : ms, ...rest));

  const round = () => Promise.all(topics.map((topic) => own.publish(topic, "a"))).then(() => routes.splice(0).sort());
  assert.deepEqual(
    [await round(), await round(), await round()],
    [["batch", "writes"], ["batch", "writes"], ["writes"]],
  );
});

for (const [name, replace] of Object.entries({ lost: badGateway, empty: () => new Response(null, { status: 204 }) })) {
  test(`P3: writes whose response is ${name} are stored once`, async (t) => {
    const [source, target, other] = await newTopics(3);
    await client.publishBatch(source, batchOf(2));
    const [saving, committing] = await lease(source);
    const { own, routes } = await relay(t, (_url, forward, count) =>
      count === 1 ? forward().then(replace) : forward(),
    );

    const [published, ...others] = await Promise.all([
      own.publish(other, "a"),
      save(own, source, saving),
      own.ackAndPublish(source, [committing], target, [{ value: "out" }]),
    ]);
    assert.deepEqual([published.deduplicated, others], [true, ["saved", undefined]]);
    assert.deepEqual(routes.sort(), ["ack", "batch", "transaction", "writes"]);
    assert.deepEqual([await texts(other), await texts(target)], [["a"], ["out"]]);
  });
}

for (const status of [403, 404, 405]) {
  test(`publishes share requests by topic if a gateway blocks the route with ${status}`, async (t) => {
    const [source, ...targets] = await newTopics(3);
    await client.publishBatch(source, batchOf(2));
    const handles = await lease(source);
    const { own, routes } = await relay(t, (url, forward) =>
      url === "/v1/writes" ? new Response("", { status }) : forward(),
    );

    const round = async () => {
      const publishes = [...targets, ...targets].map((topic) => own.publish(topic, "a"));
      await Promise.all([...publishes, ...handles.map((handle) => save(own, source, handle))]);
      return routes.splice(0).sort();
    };
    const ownRoutes = ["ack", "ack", "batch", "batch"];
    assert.deepEqual([await round(), await round()], [[...ownRoutes, "writes"], ownRoutes]);
    assert.deepEqual(await Promise.all(targets.map(texts)), Array(2).fill(Array(4).fill("a")));
  });
}

test("an empty group is the default in a shared request", async () => {
  const [source, target, other] = await newTopics(3);
  await client.publish(source, 1);
  const [own, handles] = [new Client(broker.url), await lease(source)];
  await Promise.all([own.publish(other, 1), own.ackAndPublish(source, handles, target, batchOf(1), { group: "" })]);
  assert.equal((await texts(target)).length, 1);
});

test("a call with its own headers shares no request", async () => {
  const [first, second] = await newTopics(2);
  const round = () => [client.publishBatch(first, batchOf(1), { idempotencyKey: "k" }), client.publish(second, 1)];
  await Promise.all(round());
  assert.equal((await Promise.all(round()))[0][0].deduplicated, true);
});

test("an abort ends only its own call, and an unsent save stays unsent", async (t) => {
  const [topic, answer] = [await newTopic(), gate()];
  const jobs = await client.publishBatch(topic, batchOf(3));
  const { own, routes } = await relay(t, (_url, forward) => answer.then(forward));
  const controllers = jobs.map(() => new AbortController());

  const saves = (await lease(topic)).map((handle, index) => save(own, topic, handle, controllers[index].signal));
  controllers[0].abort();
  await assert.rejects(saves[0], { name: "AbortError" });
  await until(() => routes.length);
  controllers[1].abort();
  await assert.rejects(saves[1], { name: "AbortError" });

  answer.open();
  assert.deepEqual([await saves[2], routes, await savedBy(jobs[0])], ["saved", ["writes"], {}]);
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

test("a topic that hangs holds up no other", async (t) => {
  const [[slow, ...others], answer] = [await newTopics(3), gate()];
  const isSlow = (text) => RegExp(`${slow}\\b`).test(text);
  const { own } = await relay(t, (url, forward, _count, body) =>
    isSlow(url + body) ? answer.then(forward) : forward(),
  );

  const held = [own.publish(slow, 1)];
  await new Promise(setImmediate);
  for (const topic of others) {
    held.push(own.publish(slow, 1));
    await own.publish(topic, 1);
  }
  answer.open();
  await Promise.all(held);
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
