// Acking and publishing in one commit: from a handler, and with the plain call.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, NotFoundError, Publish } from "mortarmq";

import { batchOf, broker, client, counters, drain, failure, newTopic, serve, start, stub, until } from "./support.js";

const BUSY = failure(503, "BACKPRESSURE", "refused");
const BAD_GATEWAY = [502, ""];
const alreadyAcked = (committed) => failure(410, "STALE_OWNER", "refused", { acked: true, committed });

/** A source topic with `count` messages of one key, and an empty target. */
async function topics(count, settings) {
  const [topic, target] = [await newTopic(settings), await newTopic()];
  await client.publishBatch(
    topic,
    batchOf(count, () => "k"),
  );
  return [topic, target];
}

/** A client whose proxy gets each response from `intercept`, given the route, a function that forwards, and the body. */
async function relayed(t, intercept, options) {
  const proxy = await serve(t, async ({ url, method, headers }, body, response) => {
    const forward = async () => {
      const forwarded = await fetch(broker.url + url, { method, headers, body: body.length ? body : undefined });
      return [forwarded.status, await forwarded.text()];
    };
    const [status, text] = await intercept(url.split("?")[0].split("/").at(-1), forward, body);
    response.writeHead(status).end(text);
  });
  return new Client({ urls: proxy.url, ...options });
}

const texts = async (topic) => (await client.peek(topic)).map((message) => message.text());

test("the output of a handler is stored once, and its input is acked", async (t) => {
  const [topic, target] = [await newTopic(), await newTopic()];
  const headers = { traceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01" };
  await client.publishBatch(
    topic,
    [0, 1, 2, 3].map((value) => ({ value, key: "k", headers })),
  );
  const handle = (message) => new Publish(target, Array(message.json()).fill({ value: message.text(), key: "out" }));
  await drain(t, topic, handle, { concurrency: 2, prefetch: 10, duplicates: 1 });
  assert.deepEqual(
    (await client.peek(target)).map((it) => [it.text(), it.key, it.headers]),
    [..."122333"].map((text) => [text, "out", headers]),
  );
  assert.deepEqual(await counters(topic), { delivered: 4 });
});

test("a lost lease stores nothing", async (t) => {
  const [topic, target] = await topics(1);
  const handle = async ({ cause, receiptHandle }) => {
    if (cause === "first") {
      const [headers, body] = [
        { "content-type": "application/json" },
        JSON.stringify({ receipt_handles: [receiptHandle] }),
      ];
      await fetch(`${broker.url}/v1/topics/${topic}/ack?settle=release`, { method: "POST", headers, body });
    }
    return new Publish(target, [{ value: cause }]);
  };
  const { log, done } = start(t, topic, handle, { untilEmpty: true });
  await done;
  assert.deepEqual([await texts(target), await counters(topic)], [["released"], { delivered: 1 }]);
  assert.match(log.join("\n"), /^.*lost a lease.*$/);
});

test("a refused output nacks with the error", async (t) => {
  for (const [suffix, messages, expected] of [
    ["-missing", batchOf(1), "NotFoundError"],
    ["", batchOf(1001), "InvalidRequestError"],
    ["", Array(40).fill({ value: Buffer.alloc(2 ** 20) }), "InvalidRequestError"],
    ["", [{ value: new Set() }], "TypeError"],
    ["", { value: 1 }, "TypeError"],
  ]) {
    const [topic, target] = await topics(1, { max_attempts: 1 });
    await drain(t, topic, () => new Publish(target + suffix, messages));
    const [{ reason, error }] = await client.listDeadLetters(topic);
    assert.deepEqual([reason, error.split(":")[0], await texts(target)], ["nacked", expected, []]);
  }
});

test("P8: the next message of a key waits for the result of the transaction", async (t) => {
  const [[topic, target], calls] = [await topics(2), []];
  const handle = (it) => new Publish(calls.push(it.json()) === 1 ? "missing" : target, [{ value: it.text() }]);
  await drain(t, topic, handle, { concurrency: 2, prefetch: 10 });
  assert.deepEqual(calls, [0, 0, 1]);
  assert.deepEqual(await texts(target), ["0", "1"]);
});

test("P8: a transaction does not overtake an earlier ack", async (t) => {
  const [[topic, target], routes] = [await topics(2), []];
  const own = await relayed(t, async (route, forward, body) => {
    if (body.includes('"action":"ack"')) route = "ack";
    await sleep(route === "ack" ? 300 : 0);
    if (route === "ack" || route === "transaction") routes.push(route);
    return forward();
  });
  await drain(t, topic, (it) => it.json() === 1 && new Publish(target, batchOf(1)), { client: own, prefetch: 10 });
  assert.deepEqual(routes, ["ack", "transaction"]);
});

test("a transaction whose response is lost is stored once", async (t) => {
  for (const outageMs of [0, 2500]) {
    const [topic, target] = await topics(2);
    let end;
    const intercept = async (route, forward) => {
      const response = await forward();
      if (route !== "transaction" || performance.now() >= end) return response;
      end ??= performance.now() + outageMs;
      return BAD_GATEWAY;
    };
    const options = { client: await relayed(t, intercept, { timeoutMs: 2000 }), prefetch: 10, leaseMs: 2000 };
    const handle = (message) => new Publish(target, [{ value: `${message.text()} ${message.cause}` }]);
    const { log, done } = start(t, topic, handle, { ...options, untilEmpty: true });
    await done;
    assert.deepEqual([await texts(target), await counters(topic)], [["0 first", "1 first"], { delivered: 2 }]);
    assert.doesNotMatch(log.join(), /lost|dropped/);
  }
});

test("a transaction keeps its lease until the broker accepts it", async (t) => {
  const [[topic, target], end] = [await topics(1), performance.now() + 4000];
  const intercept = (route, forward) => (route === "transaction" && performance.now() < end ? BUSY : forward());
  const options = { client: await relayed(t, intercept, { timeoutMs: 2000 }), leaseMs: 1500 };
  await drain(t, topic, ({ cause }) => new Publish(target, [{ value: cause }]), options);
  assert.deepEqual(await texts(target), ["first"]);
});

test("a stop waits for a transaction beyond the grace period", async (t) => {
  const [[topic, target], routes] = [await topics(1), []];
  const own = await relayed(t, async (route, forward) => {
    routes.push(route);
    await sleep(route === "transaction" ? 2000 : 0);
    return forward();
  });
  const { worker } = start(t, topic, () => new Publish(target, batchOf(1)), { client: own, graceMs: 0 });
  await until(() => routes.includes("transaction"));
  await worker.stop();
  assert.deepEqual([await texts(target), await counters(topic)], [["0"], { delivered: 1 }]);
});

test("the plain call commits all or nothing, and only once", async (t) => {
  const [topic, target] = await topics(4);
  const headers = { "x-narad-client": "test" };
  const { messages } = await (await fetch(`${broker.url}/v1/topics/${topic}/consume?max=100`, { headers })).json();
  const [first, second, third, fourth] = messages.map((message) => message.receipt_handle);
  await assert.rejects(client.ackAndPublish(topic, [first, second], "missing", batchOf(1)), NotFoundError);
  const published = await client.ackAndPublish(topic, [first, second], target, batchOf(2));
  assert.deepEqual(
    published,
    (await client.peek(target)).map(({ id }, index) => ({
      id,
      topic: target,
      partition: 0,
      sequence: index + 1,
      deduplicated: false,
    })),
  );
  assert.equal(published.length, 2);
  const stale = { name: "StaleLeaseError", code: "STALE_OWNER" };
  await assert.rejects(client.ackAndPublish(topic, [first, second], target, batchOf(1)), { ...stale, acked: true });
  await assert.rejects(client.ackAndPublish(topic, [second, third], target, batchOf(1)), { ...stale, acked: false });
  const losses = [BAD_GATEWAY];
  const losing = await relayed(t, (_route, forward) => forward().then((response) => losses.pop() ?? response));
  assert.equal(await losing.ackAndPublish(topic, [third, fourth], target, [{ value: 2 }]), undefined);
  assert.deepEqual([await texts(target), await counters(topic)], [["0", "1", "2"], { delivered: 4 }]);
});

test("a plain ack confirms no commit", async (t) => {
  for (const committed of [false, true, undefined]) {
    const { url } = await stub(t, BAD_GATEWAY, alreadyAcked(committed));
    const call = () => new Client(url).ackAndPublish("in", ["handle"], "out", batchOf(1));

    if (committed !== false) assert.equal(await call(), undefined);
    await assert.rejects(call, { name: "StaleLeaseError", acked: true, committed });
  }
});

test("a worker warns of a plain ack", async (t) => {
  const [topic, target] = await topics(1);
  const intercept = async (route, forward) => {
    if (route !== "transaction") return forward();
    if (!log.join().includes("commit a transaction")) return BAD_GATEWAY;

    await client.purge(topic);
    return alreadyAcked(false);
  };

  const options = { client: await relayed(t, intercept, { timeoutMs: 2000 }), untilEmpty: true };
  const { log, done } = start(t, topic, () => new Publish(target, batchOf(1)), options);
  await done;
  assert.match(log.join(), /dropped the output/);
});
