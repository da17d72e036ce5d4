import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "mortarmq";

import { client, newTopic, stub } from "./support.js";

test("exchange lifecycle", async () => {
  const topic = await newTopic();
  const name = "@shop:events";
  const created = await client.createExchange(name, "topic", { delayHeader: "wait" });
  assert.deepEqual([created.type, created.delay_header], ["topic", "wait"]);
  assert.deepEqual(await client.createExchange(name, "topic", { delayHeader: "wait" }), created);
  assert.deepEqual(await client.listExchanges(), [created]);
  await assert.rejects(client.createExchange(name, "fanout"), { code: "EXCHANGE_EXISTS_MISMATCH" });

  for (const key of ["a.*", "a.*", "b.#"]) await client.bind(name, { topic, key });
  const [first] = await client.listBindings(name);
  await client.unbind(name, first);
  assert.deepEqual(await client.listBindings(name), [{ topic, key: "b.#" }]);

  await client.deleteExchange(name);
  await assert.rejects(client.getExchange(name), { name: "NotFoundError", message: /createExchange/ });
});

test("a route stores once", async () => {
  const topic = await newTopic();
  const headers = { Region: "é\n" };
  await client.createExchange("regions", "headers");
  await client.bind("regions", { topic, match: { headers } });

  const options = { routingKey: "a&b", key: "k", headers, idempotencyKey: "once" };
  assert.deepEqual(await client.route("regions", "one", options), { copies: 1, deduplicated: false });
  assert.deepEqual(await client.route("regions", "one", options), { copies: 1, deduplicated: true });
  const stored = (await client.peek(topic)).map((it) => [it.text(), it.key, it.headers["mortarmq-routing-key"]]);
  assert.deepEqual(stored, [["one", "k", "a&b"]]);

  await assert.rejects(client.route("regions", 1), { code: "NO_ROUTE", message: /mandatory: false/ });
  assert.equal((await client.route("regions", 1, { mandatory: false })).copies, 0);
});

test("misplaced routing arguments are named", async () => {
  await assert.rejects(client.route("events", "a.b", "value"), /options must be an object/);
  await assert.rejects(client.route("events", 1, { routing_key: "a" }), /routing_key.*routingKey/);
  await assert.rejects(client.bind("events", "orders"), /binding must be an object/);
  await assert.rejects(client.bind("events", { topic: "t", match: { headers: { a: undefined } } }), /needs a value/);
  await assert.rejects(client.deleteExchange(".."), /name of an exchange/);
});

test("P2: an unknown route names its key", async (t) => {
  const { url, requests } = await stub(t, [502, ""], [404, ""]);
  const { name, idempotencyKey } = await new Client(url).route("events", 1).catch((error) => error);

  const keys = requests.map((body) => JSON.parse(body).message.idempotency_key);
  assert.deepEqual([name, ...keys], ["OutcomeUnknownError", idempotencyKey, idempotencyKey]);
});
