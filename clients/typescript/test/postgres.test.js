// The idempotent handler, with the PostgreSQL server that `PGHOST` names.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Publish } from "mortarmq";
import { idempotent } from "mortarmq/postgres";
import pg from "pg";

import { newApp, newName } from "./support-tasks.js";
import { batchOf, client, downUrl, drain, newTopic, start, until } from "./support.js";

/** A schema of its own, with a table for effects. */
async function database(t) {
  const schema = `s${randomUUID().replaceAll("-", "")}`;
  const pool = new pg.Pool({ options: `-csearch_path=${schema}` });
  t.after(() => pool.end());
  await pool.query(`CREATE SCHEMA ${schema}; CREATE TABLE effects (text text)`);
  return {
    pool,
    handler: (apply, options) => idempotent(pool, { scope: "test", key: (message) => message.id, ...options }, apply),
    effects: async () => (await pool.query("SELECT text FROM effects ORDER BY 1")).rows.map(({ text }) => text),
  };
}

const shared = (name) => readFileSync(new URL(`../../../tests/clients/${name}`, import.meta.url), "utf8");
const delivery = (id, fields) => ({ id, topic: "t", group: "g", signal: new AbortController().signal, ...fields });
const insert = ({ group }, db) => db.query("INSERT INTO effects VALUES ($1)", [group]);

test("a worker that duplicates every message applies each once", async (t) => {
  const [{ handler, effects }, topic] = [await database(t), await newTopic()];
  await client.publishBatch(topic, [...batchOf(20), ...batchOf(20)]);
  await drain(t, topic, handler(insert, { key: (message) => message.json() }), { concurrency: 4, duplicates: 1 });
  assert.equal((await effects()).length, 20);
});

test("a key takes effect once per scope", async (t) => {
  const { handler, effects } = await database(t);
  for (const id of [1, 1n, "1", "'); --"]) await handler(insert)(delivery(id, { group: "a" }));
  await handler(insert, { scope: "other" })(delivery(1, { group: "b" }));
  for (const group of "cd") await handler(insert, { scope: "shared" })(delivery(1, { group }));
  assert.deepEqual(await effects(), ["a", "a", "b", "c"]);
});

test("concurrent deliveries of a key take effect once, even before the table exists", async (t) => {
  const { handler, effects } = await database(t);
  const slowly = handler((message, db) => insert(message, db).then(() => sleep(20)));
  await Promise.all([1, 1, 1, 1].map((id) => slowly(delivery(id))));
  assert.deepEqual(await effects(), ["g"]);
});

for (const [name, expected, misbehave] of [
  ["throws", /declined/, () => Promise.reject(new Error("declined"))],
  ["hides an SQL error", /transaction has failed or ended/, (db) => db.query("SELECT 1/0").catch(() => {})],
  ["rolls back", /transaction has failed or ended/, (db) => db.query("ROLLBACK")],
  ["releases its connection", /must not release/, (db) => db.release()],
  ["returns a generator", /instead of doing its work/, function* () {}],
  ["returns an async generator", /instead of doing its work/, async function* () {}],
  ["returns output", /must not return Publish/, () => new Publish("next", batchOf(1))],
  ["returns after its lease is lost", /abort/, (_db, lease) => lease.abort()],
  [
    "loses its connection",
    /not queryable/,
    async (db, _lease, pool) => {
      await pool.query("SELECT pg_terminate_backend($1, 10000)", [db.processID]);
      await sleep(50);
    },
  ],
]) {
  test(`P4: a handler that ${name} fails, and records nothing`, async (t) => {
    const [{ handler, effects, pool }, lease] = [await database(t), new AbortController()];
    const failing = handler((message, db) => insert(message, db).then(() => misbehave(db, lease, pool)));
    await assert.rejects(failing(delivery(1, { signal: lease.signal })), expected);
    assert.deepEqual(await effects(), []);
    await handler(insert)(delivery(1));
    assert.deepEqual(await effects(), ["g"]);
  });
}

test("P4: a missing or imprecise key is an error, and not a repeat", async (t) => {
  const { handler, effects } = await database(t);
  for (const id of [undefined, null, "", true, 1.5, 2 ** 53, {}, "\ud800"]) {
    await assert.rejects(handler(insert)(delivery(id)), /business key/);
  }
  assert.deepEqual(await effects(), []);
});

test("an unknown option is named", async (t) => {
  const { handler } = await database(t);
  assert.throws(() => handler(insert, { scopes: "shared" }), /unknown name "scopes"/);
});

test("dead connections are replaced", async (t) => {
  const { handler, effects, pool } = await database(t);
  const connections = await Promise.all([1, 2, 3].map(() => pool.connect()));
  for (const db of connections) db.release();

  // This blocks the event loop, so the pool does not notice.
  const kill = connections.map(({ processID }) => `SELECT pg_terminate_backend(${processID}, 10000)`).join(";");
  execFileSync(process.execPath, ["-e", `new (require("pg").Pool)({ allowExitOnIdle: true }).query("${kill}")`]);

  await handler(insert)(delivery(1));
  assert.deepEqual(await effects(), ["g"]);
});

test("an outage spends no attempt", async (t) => {
  const { handler } = await database(t);
  const topic = await newTopic();
  const down = new pg.Pool({ host: "127.0.0.1", port: new URL(await downUrl(t)).port });
  const seen = [];
  await client.publish(topic, 1);

  let current = idempotent(down, { scope: "test", key: () => 1 }, insert);
  const { log, done } = start(t, topic, (message) => current(message), { untilEmpty: true });
  await until(() => log.length > 0);
  current = handler(({ attempt, cause }) => seen.push([attempt, cause]), { key: () => 1 });
  await done;

  assert.deepEqual(seen, [[1, "released"]]);
  assert.match(log[0], /cannot use the database/);
});

test("the commit is synchronous", async (t) => {
  const { handler, effects, pool } = await database(t);
  await pool.query(shared("commit_level.sql"));

  const commit = handler(({ id }, db) => db.query(`SET synchronous_commit = ${id}; INSERT INTO commits VALUES (1)`));
  for (const level of ["off", "remote_apply"]) await commit(delivery(level));
  assert.deepEqual(await effects(), ["on", "remote_apply"]);
});

test("P4: transaction control is rejected", async (t) => {
  const { handler, effects } = await database(t);
  const { rejected, allowed } = JSON.parse(shared("statements.json"));
  const insertThen = (run) => handler((message, db) => insert(message, db).then(() => run(db)))(delivery(1));

  for (const text of rejected) {
    for (const run of [
      (db) => db.query(text),
      (db) => db.query({ text }).catch(() => {}),
      (db) => db.query(new pg.Query(text)),
      (db) => new Promise((resolve) => db.query(text, resolve)),
    ]) {
      await assert.rejects(insertThen(run), /must not run/, text);
    }
  }
  assert.deepEqual(await effects(), []);

  await insertThen((db) => db.query(allowed.join("\n;")));
  assert.deepEqual(await effects(), ["g"]);
});

test("P4: no query runs outside the transaction", async (t) => {
  const { handler, effects, pool } = await database(t);
  let kept;
  await handler((message, db) => {
    kept = db;
    insert(message, db).then(() => insert(message, db));
  })(delivery(1));

  await assert.rejects(insert(delivery(1), kept), /after it has returned/);
  assert.deepEqual(await effects(), ["g", "g"]);
  assert.equal((await pool.query("SELECT DISTINCT xmin::text FROM effects")).rowCount, 1);
});

test("a bad argument fails at once", async (t) => {
  const { handler } = await database(t);
  assert.throws(() => handler(insert, { key: "id" }), /key must be a function/);
  assert.throws(() => handler(), /third argument/);
  assert.throws(() => idempotent(new pg.Client(), { key: () => 1 }, insert), /needs a pg.Pool/);
});

test("an array of promises commits with the key", async (t) => {
  const { handler, effects } = await database(t);
  await handler((message, db) => [insert(message, db), sleep(50).then(() => insert(message, db))])(delivery(1));
  assert.deepEqual(await effects(), ["g", "g"]);
});

test("a task applies each key once, and has the function's result", async (t) => {
  const { pool, effects } = await database(t);
  const { app } = newApp();
  const apply = async ({ payment }, db, { attempt }) => (await insert({ group: payment }, db), attempt);
  const charge = app.task(newName(), idempotent(pool, { scope: "test", key: ({ payment }) => payment }, apply));
  const refund = app.task(newName(), idempotent(pool, { scope: "refund", key: (_input, { id }) => id }, apply));

  const first = await charge.enqueue({ payment: "a" });
  await app.drain({ raiseErrors: true });
  const repeat = await charge.enqueue({ payment: "a" });
  for (const payment of "bb") await refund.enqueue({ payment });
  await app.drain({ raiseErrors: true });

  assert.deepEqual([await first.result(), await repeat.result()], [1, 1]);
  assert.deepEqual(await effects(), ["a", "b", "b"]);
  assert.equal(await charge({ payment: "c" }), 1);
  await assert.rejects(charge({ payment: "a", amount: 2 }), { name: "Reject", message: /"a" .* with another input/ });
});

test("a missing scope is refused, with its former value", async (t) => {
  const [{ handler, effects }, topic] = [await database(t), await newTopic()];
  const unscoped = handler(insert, { scope: undefined });
  assert.throws(() => newApp({ name: "shop" }).app.task("pay", unscoped), /`scope: "shop.pay\/default"`/);

  const { id } = await client.publish(topic, 1);
  await assert.rejects(drain(t, topic, unscoped), new RegExp(`scope: "${topic}/default"`));
  assert.deepEqual([(await client.job(id)).attempts, await effects()], [0, []]);
});

test("a table of the previous release gains its columns, or the error has the statement", async (t) => {
  const { pool } = await database(t);
  const { schema } = (await pool.query("SELECT current_schema() AS schema")).rows[0];
  await pool.query(`
    CREATE TABLE _mortarmq_handled (scope text, key text, handled_at timestamptz DEFAULT now(), PRIMARY KEY (scope, key));
    INSERT INTO _mortarmq_handled VALUES ('test', 'old');
    CREATE ROLE ${schema}; GRANT USAGE ON SCHEMA ${schema} TO ${schema}; GRANT ALL ON _mortarmq_handled TO ${schema}`);
  const limited = new pg.Pool({ options: `-csearch_path=${schema} -crole=${schema}` });
  t.after(() => limited.end());
  const charge = (own, apply) => newApp().app.task("pay", idempotent(own, { scope: "test", key: String }, apply));

  await assert.rejects(charge(limited, assert.fail)("new"), /run: ALTER TABLE _mortarmq_handled ADD COLUMN/);
  assert.deepEqual([await charge(pool, () => 0)("new"), await charge(pool, assert.fail)("old")], [0, undefined]);
  assert.equal(await charge(limited, assert.fail)("new"), 0);
});

test("an idempotent task needs its job, and has no follow-up", async (t) => {
  const { handler, effects } = await database(t);
  await assert.rejects(handler(insert)({ id: 1 }), /takes a message, or the input and the job of a task/);

  const { app } = newApp();
  const mail = app.task(newName(), () => {});
  const apply = (input, db) => insert(input, db).then(() => mail.followUp());
  await app.task(newName(), handler(apply)).enqueue({ id: 1, group: "a" });
  await assert.rejects(app.drain({ raiseErrors: true }), /must not call followUp/);
  assert.deepEqual(await effects(), []);
});

test("an idempotent function can be inside a step, but a step cannot be inside it", async (t) => {
  const { handler, effects } = await database(t);
  const { app } = newApp();
  const [insertOnce, sleepInside] = [handler(insert), handler((input, db, { step }) => step.sleep("nap", 1000))];
  const task = app.task(newName(), async (input, job) => {
    await job.step.run("insert", async () => void (await insertOnce(input, job)));
    await sleepInside({ id: 2 }, job);
  });

  await task.enqueue({ id: 1, group: "a" });
  await assert.rejects(app.drain({ raiseErrors: true }), /"nap" is inside an idempotent function/);
  assert.deepEqual(await effects(), ["a"]);
});

test("a repeat does not round the result that another language has stored", async (t) => {
  const { pool } = await database(t);
  const once = idempotent(pool, { scope: "test", key: String }, () => 0);
  const charge = newApp().app.task("pay", once);
  await charge("order");
  await pool.query("UPDATE _mortarmq_handled SET result = '1234567890123456789'");
  await assert.rejects(charge("order"), /cannot hold the integer/);
});
