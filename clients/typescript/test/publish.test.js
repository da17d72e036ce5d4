// Publishing: values, options, idempotency and failover.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, InvalidRequestError, OutcomeUnknownError, Publish } from "mortarmq";

import { batchOf, broker, client, downUrl, drain, failure, newTopic, serve, stub } from "./support.js";

const at = (sequence, deduplicated) => ({ partition: 0, sequence, deduplicated });
const place = ({ partition, sequence, deduplicated }) => ({ partition, sequence, deduplicated });

test("every value, key and header reaches the handler unchanged", async (t) => {
  const topic = await newTopic();
  const texts = ["123", ' "a" ', "x".repeat(2 ** 20), "[".repeat(8000) + "]".repeat(8000), "héllo"];
  const bytes = [new Uint8Array([1, 255, 0, 2]).subarray(1, 3), new Uint8Array([255, 0]).buffer];
  const objects = [{ s: "é", list: [1] }, null, 0, false];
  for (const value of [...texts, ...bytes, ...objects]) await client.publish(topic, value);
  const [key, headers] = ["a&b=\né", JSON.parse('{"Name":"a\\r\\nb é","__proto__":"x"}')];
  await client.publish(topic, 1, { key, headers });
  await fetch(`${broker.url}/v1/topics/${topic}/produce?key=%FF`, {
    method: "POST",
    body: "1",
    headers: { "x-narad-client": "test" },
  });

  const received = [];
  await drain(t, topic, (message) => received.push(message));

  const take = (count, read) => received.splice(0, count).map(read);
  assert.deepEqual(
    take(texts.length, (it) => it.text()),
    texts,
  );
  assert.throws(() => received[0].text(), TypeError);
  assert.deepEqual(
    take(2, (it) => [...it.value]),
    [
      [255, 0],
      [255, 0],
    ],
  );
  assert.deepEqual(
    take(objects.length, (it) => it.json()),
    objects,
  );
  assert.deepEqual(
    take(2, (it) => [it.key, it.headers]),
    [
      [key, headers],
      ["\xff", {}],
    ],
  );
});

test("a batch is stored whole or not at all", async () => {
  const topic = await newTopic();
  assert.deepEqual((await client.publishBatch(topic, batchOf(2))).map(place), [at(1, false), at(2, false)]);
  assert.deepEqual(await client.publishBatch(topic, []), []);
  await assert.rejects(client.publishBatch(topic, [{ value: 3 }, { value: "" }]), /message 1: .*empty/);
  await assert.rejects(client.publishBatch(topic, batchOf(1001)), InvalidRequestError);
  assert.equal((await client.peek(topic)).length, 2);
});

test("a value that cannot be encoded is not sent", async () => {
  const topic = await newTopic();
  for (const value of [undefined, 1n, Promise.resolve(1), () => 1]) {
    await assert.rejects(client.publish(topic, value), TypeError);
  }
  await assert.rejects(client.publishBatch(topic, [{ id: 1 }]), /needs a value/);
  await assert.rejects(client.publish(topic, 1, { delayMs: NaN }), /delayMs must be a finite number/);
  assert.deepEqual(await client.peek(topic), []);
});

test("a value that JSON would change is not sent", async () => {
  const topic = await newTopic();
  for (const [value, cause] of [
    [new Blob(["a"]), "Blob"],
    [new Map([[1, 2]]), "Map"],
    [new Set([1]), "Set"],
    [new Error("a"), "Error"],
    [new Date("never"), "Invalid Date"],
    [Symbol("a"), "Symbol"],
    [NaN, "NaN"],
    [-Infinity, "-Infinity"],
  ]) {
    await assert.rejects(client.publish(topic, value), RegExp(`TypeError: JSON cannot represent .*${cause}`));
    await assert.rejects(client.publish(topic, { order: { items: [value] } }), RegExp(`${cause}.* in "items"`));
  }
  await assert.rejects(client.publish(topic, 1, { headers: new Map([["a", "b"]]) }), /Map.* in "headers"/);
  assert.deepEqual(await client.peek(topic), []);
});

test("a value can be a class instance or have toJSON, and headers can be a Headers object", async () => {
  const topic = await newTopic();
  class Order {
    at = new Date(0);
    tags = Object.assign(new Set(["a"]), { toJSON: () => ["a"] });
    note = undefined;
  }
  await client.publish(topic, new Order(), { headers: new Headers({ Name: "b" }) });
  const [message] = await client.peek(topic);
  assert.deepEqual([message.json(), message.headers], [{ at: "1970-01-01T00:00:00.000Z", tags: ["a"] }, { name: "b" }]);
});

test("an unknown option or a bad idempotency key is named, and nothing is sent", async () => {
  const topic = await newTopic();
  await assert.rejects(client.publish(topic, 1, { idempotency_key: "a" }), /"idempotency_key".*idempotencyKey/);
  await assert.rejects(client.publishBatch(topic, [{ id: 1, value: 100 }]), /unknown name "id" in a message.*value/);
  await assert.rejects(client.publishBatch(topic, batchOf(1), { key: "a" }), /unknown name "key"/);
  await assert.rejects(client.publish(topic, 1, "key"), /must be an object/);
  for (const idempotencyKey of [17, {}]) {
    await assert.rejects(client.publish(topic, 1, { idempotencyKey }), /idempotencyKey must be a string/);
    await assert.rejects(client.publishBatch(topic, batchOf(1), { idempotencyKey }), /idempotencyKey must be a string/);
  }
  assert.deepEqual(await client.peek(topic), []);
});

test("a message can have a delay and a TTL", async (t) => {
  const [topic, started, received] = [await newTopic(), performance.now(), []];
  await client.publish(topic, "late", { delayMs: 300 });
  await client.publish(topic, "expired", { ttlMs: 0.1 });
  // The TTL is rounded up to a millisecond.
  await sleep(20);
  await drain(t, topic, (message) => received.push([message.text(), performance.now() - started >= 300]));
  assert.deepEqual(received, [["late", true]]);
});

test("equal messages are stored twice unless they share an idempotency key", async () => {
  const [topic, options] = [await newTopic(), { idempotencyKey: "€\n" }];
  assert.deepEqual([await client.publish(topic, 1), await client.publish(topic, 1)].map(place), [
    at(1, false),
    at(2, false),
  ]);
  for (const isRepeat of [false, true]) {
    assert.deepEqual(place(await client.publish(topic, 1, options)), at(3, isRepeat));
    assert.deepEqual((await client.publishBatch(topic, batchOf(2), options)).map(place), [
      at(4, isRepeat),
      at(5, isRepeat),
    ]);
  }
});

test("P3: a publish whose response is lost is stored once", async (t) => {
  const topic = await newTopic();
  const losing = await serve(t, async ({ url, method, headers }, body, response) => {
    await fetch(broker.url + url, { method, headers, body });
    response.destroy();
  });
  assert.deepEqual(place(await new Client([losing.url, broker.url]).publish(topic, 1)), at(1, true));
  assert.deepEqual((await new Client([losing.url, broker.url]).publishBatch(topic, batchOf(1))).map(place), [
    at(2, true),
  ]);
  assert.equal((await client.peek(topic)).length, 2);
});

test("a publish passes nodes that are down, hang or refuse, and stays with the next", async (t) => {
  const topic = await newTopic();
  const [hanging, refusing] = [await serve(t, () => {}), await stub(t, failure(503, "READ_ONLY_DEGRADED", "refused"))];
  const own = new Client({ urls: [await downUrl(t), hanging.url, refusing.url, broker.url], timeoutMs: 3000 });
  assert.deepEqual([await own.publish(topic, 1), await own.publish(topic, 1)].map(place), [at(1, false), at(2, false)]);
  assert.deepEqual([hanging.requests.length, refusing.requests.length], [1, 1]);
});

test("P2: a refusal does not undo an unknown outcome", async (t) => {
  for (const first of [failure(500, "QUORUM_LOST", "unknown"), [502, "Bad Gateway"], [503, "{}"], [200, "<html>"]]) {
    for (const then of [failure(503, "BACKPRESSURE", "refused"), failure(404, "UNKNOWN_TOPIC", "refused")]) {
      const { url, requests } = await stub(t, first, then);
      const error = await new Client({ urls: url, timeoutMs: 300 }).publish("t", 1).catch((error) => error);
      assert(error instanceof OutcomeUnknownError, error);
      assert(error.outcome === "unknown" && error.remedy.includes(error.idempotencyKey));
      for (const body of requests) assert.equal(JSON.parse(body).messages[0].idempotency_key, error.idempotencyKey);
    }
  }
});

test("P2: a publish that was only ever refused is refused", async (t) => {
  const { url, requests } = await stub(t, failure(503, "STORAGE_HIGH_WATERMARK", "refused"));
  const expected = { name: "UnavailableError", outcome: "refused", code: "STORAGE_HIGH_WATERMARK", status: 503 };
  await assert.rejects(new Client({ urls: [url, await downUrl(t)], timeoutMs: 1000 }).publish("t", 1), expected);
  assert(requests.length > 1);
});

test("P3: retries end before the broker may forget the key", async (t) => {
  const { url, requests } = await stub(t, failure(500, "QUORUM_LOST", "unknown"));
  t.mock.method(performance, "now", () => requests.length * 20_000);
  await assert.rejects(new Client({ urls: url, timeoutMs: Infinity }).publish("t", 1), OutcomeUnknownError);
  assert.equal(requests.length, 3);
});

test("a publish waits as long as an overloaded broker asks", async (t) => {
  const overloaded = [...failure(429, "BACKPRESSURE", "refused"), { "retry-after": 1 }];
  const { url } = await stub(t, overloaded, [202, '{"messages":[{"partition":0,"offset":0}]}']);
  const started = performance.now();
  await new Client(url).publish("t", 1);
  assert(performance.now() - started >= 999);
});

test("a purge whose outcome is unknown is not repeated", async (t) => {
  const { url, requests } = await stub(t, failure(500, "QUORUM_LOST", "unknown"));
  await assert.rejects(new Client(url).purge("t"), OutcomeUnknownError);
  assert.equal(requests.length, 1);
});

test("a TTL must exceed the delay", async () => {
  const topic = await newTopic();
  for (const ttlMs of [undefined, 0, 61_000]) await client.publish(topic, 1, { delayMs: 60_000, ttlMs });
  await assert.rejects(client.publish(topic, 1, { delayMs: 60, ttlMs: 5 }), /dropped before it is due/);
  await assert.rejects(client.publishBatch(topic, [{ value: 1 }, { value: 1, delayMs: 60, ttlMs: 60 }]), /dropped/);
  assert.equal((await client.peek(topic)).length, 3);
});

test("a likely mistake is stored with a warning", async (t) => {
  const topic = await newTopic();
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  assert.equal((await client.publish(topic, 1, { headers: { "Mortar-Delay-Ms": "5" } })).sequence, 1);
  assert.match(mock.calls[0].arguments[0], /only stored/);
});

test("a call rejects surplus options", async () => {
  const topic = await newTopic();
  assert.throws(() => new Publish(topic, batchOf(1), { delayMs: 1 }), /this call does not take/);
  for (const call of [
    () => client.publish(topic, 1, { key: "k" }, { delayMs: 1 }),
    () => client.redrive(topic, {}, { dryRun: true }),
    () => client.seek(topic, "default", "latest", { partition: 1 }),
    () => client.purge(topic, "default", { dryRun: true }),
    () => client.purgeDeadLetters(topic, {}, { dryRun: true }),
    () => client.deleteTopic(topic, { dryRun: true }),
  ]) {
    await assert.rejects(call, /this call does not take/);
  }
  await Promise.all([topic].map(client.deleteTopic, client));
});

test("a long Retry-After fails over", async (t) => {
  const topic = await newTopic();
  const { url, requests } = await stub(t, [...failure(429, "BACKPRESSURE", "refused"), { "retry-after": 60 }]);

  assert.deepEqual(place(await new Client([url, broker.url]).publish(topic, 1)), at(1, false));
  await assert.rejects(new Client(url).publish(topic, 1), { name: "UnavailableError" });
  assert.equal(requests.length, 2);
});

test("a proxy's limit is named", async (t) => {
  const { url } = await stub(t, [413, "<h1>413 Request Entity Too Large</h1>"]);
  await assert.rejects(new Client(url).publish("t", 1), /InvalidRequestError.*client_max_body_size/);
});
