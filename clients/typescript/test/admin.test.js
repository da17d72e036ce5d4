// The calls on topics, groups, dead letters, traces and the balance.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, ConflictError, RefusedError, Reject } from "mortarmq";

import { batchOf, client, drain, failure, newTopic, stub } from "./support.js";

test("a topic is created, listed, changed and deleted", async () => {
  await client.createTopic("orders", { partitions: 2, max_attempts: 3 });
  assert((await client.listTopics()).some(({ name }) => name === "orders"));
  const { order, max_attempts, retry_backoff_base_ms } = (await client.getGroup("orders")).settings;
  assert.deepEqual([order, max_attempts, retry_backoff_base_ms], ["key", 3, 2000]);

  await assert.rejects(client.createTopic("orders"), ConflictError);
  assert.equal((await client.ensureTopic("orders", { partitions: 9 })).partitions, 2);
  await assert.rejects(client.updateTopic("orders", { partitons: 3 }), /partitons/);
  assert.equal((await client.updateTopic("orders", { partitions: 3 })).partitions, 3);

  await client.deleteTopic("orders");
  await assert.rejects(client.publish("orders", 1), { name: "NotFoundError", code: "UNKNOWN_TOPIC" });
});

test("ensureTopic accepts a topic that its own lost request has created", async (t) => {
  const { url } = await stub(t, [502, ""], failure(409, "TOPIC_EXISTS_MISMATCH", "refused"), [200, '{"name":"t"}']);
  assert.deepEqual(await new Client(url).ensureTopic("t"), { name: "t" });
});

test("the list of topics has all pages", async (t) => {
  const page = (name, next) => [200, JSON.stringify({ topics: [{ name }], next_page_token: next })];
  const { url } = await stub(t, page("a", "more"), page("b", ""));
  assert.deepEqual(await new Client(url).listTopics(), [{ name: "a" }, { name: "b" }]);
});

test("a group is changed, moved, purged and deleted", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(3));
  await drain(t, topic, () => {}, { group: "audit" });
  const depths = Object.fromEntries((await client.listGroups(topic)).map(({ group, depth }) => [group, depth]));
  assert.deepEqual(depths, { default: 3, audit: 0 });
  assert.equal((await client.updateGroup(topic, "audit", { lease_ms: 5000 })).settings.lease_ms, 5000);
  assert.equal((await client.seek(topic, "audit", new Date(1000))).replayed, 3);
  assert.equal((await client.purge(topic, "default")).dropped, 3);
  assert.equal((await client.deleteGroup(topic, "audit")).dropped, 3);
  assert.equal((await client.seek(topic, "default", "earliest")).replayed, 3);
  assert.deepEqual(
    (await client.balance(topic)).paths.find(({ group }) => group === "default"),
    { topic, group: "default", produced: 6, delivered: 0, dropped: 3, dlq: 0, depth: 3 },
  );
});

test("dead letters of all partitions are listed, traced, redriven and purged", async (t) => {
  const topic = await newTopic({ partitions: 2 });
  assert.deepEqual(await client.listDeadLetters(topic), []);
  await client.publishBatch(
    topic,
    batchOf(210, (index) => (index < 150 ? "a" : "b")),
  );
  await drain(t, topic, (message) => Promise.reject(new Reject(`bad ${message.text()}`)), { concurrency: 2 });

  const letters = await client.listDeadLetters(topic, { limit: 500 });
  assert.deepEqual(
    letters.map(({ message }) => message.json()),
    [...Array(210).keys()],
  );
  assert.equal((await client.peek(topic, { start: 60, limit: 500 })).length, 91 + 1);
  const { message, ...first } = letters[0];
  assert.deepEqual(first, {
    jobId: (await client.peek(topic, { limit: 1 }))[0].id,
    group: "default",
    partition: 0,
    sequence: 1,
    reason: "rejected",
    error: "bad 0",
    attempts: 1,
  });
  assert.deepEqual(
    (await client.trace(topic, first)).events.map(({ stage }) => stage),
    ["stored", "leased", "dead"],
  );

  assert.equal((await client.redrive(topic, { dryRun: true })).matched, 210);
  await assert.rejects(client.purgeDeadLetters(topic, { dryrun: true }), /dryrun/);
  assert.equal((await client.redrive(topic, { partition: 0, sequences: [message.sequence] })).done, 1);
  assert.equal((await client.purgeDeadLetters(topic, { partition: 0, limit: 147 })).done, 147);
  const rest = await client.listDeadLetters(topic, { limit: 3 });
  assert.deepEqual(
    rest.map(({ message }) => message.json()),
    [148, 149, 150],
  );
});

test("a bad argument is named, and does not select everything", async (t) => {
  const { url, requests } = await stub(t, [200, "{}"]);
  const own = new Client(url);
  for (const [selection, cause] of [
    [{ limit: NaN }, /NaN in "limit"/],
    [{ partition: Infinity }, /Infinity in "partition"/],
    [{ partition: 0, sequences: new Set([1]) }, /Set.* in "sequences"/],
    [{ partiton: undefined }, /unknown name "partiton"/],
    [5, /must be an object/],
    [[], /must be an object/],
    [new Map([["limit", 1]]), /must be an object/],
  ]) {
    await assert.rejects(own.purgeDeadLetters("t", selection), cause);
    await assert.rejects(own.redrive("t", selection), cause);
  }
  await assert.rejects(own.purge("t", NaN), /NaN in "group"/);
  await assert.rejects(own.seek("t", "g", new Date("never")), /NaN in "time_ms"/);
  await assert.rejects(own.updateGroup("t", "g", { lease_ms: NaN }), /NaN in "lease_ms"/);
  await assert.rejects(own.createTopic("t", new Map([["partitions", 1]])), /Map.* in "settings"/);
  await assert.rejects(own.listDeadLetters("t", { limit: NaN }), /limit must be/);
  await assert.rejects(own.peek("t", { from: 5 }), /unknown name "from"/);
  await assert.rejects(own.listDeadLetters("t", { reason: "nacked" }), /unknown name "reason"/);
  assert.deepEqual(requests, []);
});

test("a name cannot select another route", async () => {
  const topic = await newTopic();
  for (const name of ["..", ".", "", undefined]) await assert.rejects(client.deleteGroup(topic, name), /not the name/);
  for (const name of [`${topic}?x`, `${topic}#`, `${topic}/groups/default`, `x/../${topic}`]) {
    await assert.rejects(client.deleteTopic(name), RefusedError);
  }
  assert.equal((await client.getGroup(topic)).group, "default");
});

test("presets and unsetting", async () => {
  const topic = await newTopic({ preset: undefined });
  const attempts = ({ settings, sources }) => [settings.max_attempts, sources.max_attempts];

  assert.deepEqual(attempts(await client.updateGroup(topic, "default", { max_attempts: 2 })), [2, "group"]);
  assert.deepEqual(attempts(await client.updateGroup(topic, "default", { max_attempts: null })), [40, "preset"]);
  assert.deepEqual(attempts(await client.getGroup(await newTopic({ preset: "simple" }))), [0, "preset"]);
  await assert.rejects(newTopic({ preset: "simpel" }), /preset/);
});

test("only named groups", async () => {
  const topic = await newTopic({ default_group: false, lease_ms: "2m" });
  await client.publishBatch(topic, batchOf(3));
  assert.deepEqual([await client.listGroups(topic), (await client.getTopic(topic)).unread], [[], 3]);

  const { depth, settings } = await client.createGroup(topic, "tail", { start: "latest", max_attempts: 2 });
  assert.deepEqual([depth, settings.max_attempts, settings.lease_ms], [0, 2, 120_000]);
  await assert.rejects(client.createGroup(topic, "tail", { max_attempts: 3 }), ConflictError);
});

test("a schema override", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const topic = await newTopic({ schema: { type: "object", mandatory: ["id"] } });
  assert.match(mock.calls[0].arguments[0], /mandatory/);

  const schema = { type: "object", required: ["id"] };
  await assert.rejects(client.updateTopic(topic, { schema }), /backward compatible/);
  assert.equal((await client.updateTopic(topic, { schema, schema_force: true })).schema_version, 2);
});

test("a dead-letter target is named", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const { url } = await stub(t, [200, '{"dead_letters":[],"dead_letter_queue":"failed"}']);

  assert.deepEqual(await new Client(url).listDeadLetters("t", { partition: 0 }), []);
  assert.match(mock.calls[0].arguments[0], /to the topic failed/);
});

test("ensureTopic reports differences", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const settings = { preset: "simple", lease_ms: "2m", order: "key", schema: { type: "object" } };
  const topic = await newTopic(settings);

  await client.ensureTopic(topic);
  await client.ensureTopic(topic, settings);
  await assert.rejects(client.ensureTopic(topic, { preset: "standard" }), /ConflictError.*'simple', not 'standard'/);

  await client.ensureTopic(topic, { lease_ms: "3m" });
  const warnings = mock.calls.map((call) => call.arguments[0]);
  assert.deepEqual(warnings, [`the topic ${topic} exists with lease_ms=120000, not '3m', and stays as it is`]);
});

test("ensureTopic refuses a topic without the given order, schema or parent", async () => {
  const [topic, parent] = [await newTopic({ preset: "simple" }), await newTopic()];
  for (const [name, value] of Object.entries({ order: "key", schema: { type: "object" }, parent })) {
    await assert.rejects(client.ensureTopic(topic, { [name]: value }), new RegExp(`ConflictError.*${name}`));
  }

  for (let i = 0; i < 2; i++) await client.ensureTopic(`${parent}-child`, { parent });
});

test("dead letters without states are refused", async (t) => {
  const { url } = await stub(t, [200, '{"dead_letters":[{"standing":"pending"}]}']);
  await assert.rejects(new Client(url).listDeadLetters("t", { partition: 0 }), /upgrade the brokers first/);
});
