// The inserts into the outbox table, with the PostgreSQL server that `PGHOST` names.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { OpenTelemetry } from "mortarmq/otel";
import { enqueue, idempotent } from "mortarmq/postgres";
import { App } from "mortarmq/tasks";
import pg from "pg";

import { client, drain, newTopic } from "./support.js";

const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/** A schema of its own with the table, and a connection in a transaction. */
async function database(t, table = "mortarmq_outbox") {
  const schema = `s${randomUUID().replaceAll("-", "")}`;
  const pool = new pg.Pool({ options: `-csearch_path=${schema}` });
  const db = await pool.connect();
  t.after(() => (db.release(), pool.end()));

  const definition = execFileSync(process.env.MORTARMQ_BINARY, ["outbox", "schema", "--table", table]);
  await db.query(`CREATE SCHEMA ${schema}; ${definition}`);
  await db.query("BEGIN");
  return { pool, db, rows: async () => (await pool.query(`SELECT * FROM "${table}" ORDER BY id`)).rows };
}

test("values are encoded as by publish", async (t) => {
  const { db, rows } = await database(t);
  const topic = await newTopic();
  const expected = [];
  for (const value of [Uint8Array.of(0, 255), "é", { a: [1.5, "é\0"] }, null, 0]) {
    await client.publish(topic, value);
    expected.push([
      await enqueue(db, topic, value),
      Buffer.from((await client.peek(topic)).at(-1).value),
      null,
      {},
      null,
    ]);
  }
  await db.query("COMMIT");

  const found = (await rows()).map((row) => [row.message_id, row.value, row.key, row.headers, row.run_at]);
  assert.deepEqual(found, expected);
});

test("a job commits with the transaction, and its topic exists", async (t) => {
  const table = "Out $1 box";
  const { db, rows } = await database(t, table);
  const resize = new App(client).task("outbox-resize", { maxPriority: 2 }, () => {});
  const options = { connection: db, table, key: "k", priority: 2, runAt: new Date(Date.now() + 3_600_000) };

  await resize.enqueue({ width: 1 }, options);
  await db.query("ROLLBACK; BEGIN");
  const id = await resize.enqueue({ width: 2 }, options);
  assert.deepEqual(await rows(), []);
  await db.query("COMMIT");

  const [row, ...others] = await rows();
  assert.deepEqual(
    [row.message_id, row.topic, String(row.value), row.key, row.priority, others],
    [id, "outbox-resize", '{"width":2}', "k", 2, []],
  );
  assert(Math.abs(row.run_at - options.runAt) < 30_000);
  assert.equal((await client.getTopic("outbox-resize")).preset, "jobs");
  assert.deepEqual(await client.peek("outbox-resize"), []);
});

test("a debounced job has its key, delay and tags", async (t) => {
  const { db, rows } = await database(t);
  const task = new App(client).task("outbox-reindex", { debounceMs: 3_600_000 }, () => {});
  await task.enqueue(17, { connection: db, tags: ["é"] });
  await db.query("COMMIT");

  await task.enqueue(17);
  const [{ key, headers, run_at }] = await rows();
  assert.deepEqual(headers, { "mortarmq-unique": task.name, "mortarmq-tags": '["é"]' });
  assert.equal(key, (await client.peek(task.name))[0].key);
  assert(run_at - Date.now() > 3_500_000);
});

test("a job that is not awaited never outlives its transaction", async (t) => {
  const { db, rows } = await database(t);
  const task = new App(client).task("outbox-unawaited", () => {});
  await task.enqueue(1, { connection: db });

  const rejected = assert.rejects(task.enqueue(2, { connection: db }), /transaction has ended/);
  await db.query("ROLLBACK");
  await rejected;
  assert.deepEqual(await rows(), []);
});

test("a pool, and a connection outside a transaction, are rejected", async (t) => {
  const { pool, db, rows } = await database(t);
  const task = new App(client).task("outbox-rejected", () => {});
  for (const connection of [pool, undefined, "postgres://db"]) {
    await assert.rejects(task.enqueue(1, { connection }), /connection of your transaction/);
  }
  await assert.rejects(task.enqueue(1, { connection: db, ttlMs: 1 }), /unknown name "ttlMs"/);
  await assert.rejects(task.enqueue(1, { table: "t" }), /unknown name "table"/);

  await db.query("COMMIT");
  await assert.rejects(enqueue(db, "t", 1), /outside a transaction/);
  assert.deepEqual(await rows(), []);
});

test("bad input leaves the transaction usable", async (t) => {
  const { db, rows } = await database(t);
  await assert.rejects(enqueue(db, "a b", 1), /name of a topic/);
  for (const value of ["", Buffer.alloc(2 ** 20 + 1)]) await assert.rejects(enqueue(db, "t", value), /1 to 1048576/);
  await assert.rejects(enqueue(db, "t", { a: new Map() }), /JSON cannot represent/);
  for (const [options, reason] of [
    [{ key: "é".repeat(128) }, /255 bytes/],
    [{ key: "\0" }, /NUL/],
    [{ headers: { a: 1 } }, /must be a string/],
    [{ headers: { a: "\ud800" } }, /surrogate/],
    [{ priority: 256 }, /0 to 255/],
    [{ delayMs: -1 }, /from 0/],
    [{ table: 'a"b' }, /SCHEMA.NAME/],
    [{ idempotencyKey: "k" }, /unknown name/],
  ]) {
    await assert.rejects(enqueue(db, "t", 1, options), reason);
  }

  await enqueue(db, "t", Buffer.alloc(2 ** 20), { key: "k".repeat(255) });
  await db.query("COMMIT");
  assert.equal((await rows()).length, 1);
});

test("an idempotent function enqueues once, with its trace context", async (t) => {
  const { pool, rows } = await database(t);
  const topic = await newTopic();
  for (let copies = 0; copies < 2; copies++) await client.publish(topic, 7, { headers: { traceparent: TRACEPARENT } });

  const forward = idempotent(pool, { scope: "test", key: (message) => message.json() }, (_, db) =>
    enqueue(db, "next", 8),
  );
  await drain(t, topic, forward);
  assert.deepEqual(
    (await rows()).map((row) => row.headers),
    [{ traceparent: TRACEPARENT }],
  );
});

test("a handler cannot pass on its message-id", async (t) => {
  const { pool, rows } = await database(t);
  const topic = await newTopic();
  await client.publish(topic, 7, { headers: { "message-id": "first" } });

  let refusal;
  const forward = idempotent(pool, { scope: "test", key: (message) => message.json() }, async (message, db) => {
    await enqueue(db, "next", 8, { headers: { "message-id": "own" } });
    await enqueue(db, "next", 9, { headers: message.headers }).catch((error) => (refusal = error));
  });
  await drain(t, topic, forward);
  assert.deepEqual(
    (await rows()).map((row) => row.headers),
    [{ "message-id": "own" }],
  );
  assert.match(refusal.message, /message-id/);
});

test("a row carries the current span", async (t) => {
  const { db, rows } = await database(t);
  new NodeTracerProvider().register();
  new OpenTelemetry();

  const spanId = await trace.getTracer("test").startActiveSpan("request", async (span) => {
    await enqueue(db, "t", 1);
    return span.spanContext().spanId;
  });
  await db.query("COMMIT");
  assert.equal((await rows())[0].headers.traceparent.split("-")[2], spanId);
});
