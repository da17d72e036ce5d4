/**
 * Publishes from a PostgreSQL transaction, and applies the effect of each message once. Works with the package `pg`.
 *
 * @module
 */

import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { inspect, types } from "node:util";

import type { Pool, PoolClient } from "pg";

import { checkNames, checkNoOptions, isObject, parseExactly } from "./checks.js";
import { Reject } from "./errors.js";
import { checkNotPostponed, Publish, type Delivery } from "./message.js";
import { encodeRow, insert, type Connection, type OutboxOptions } from "./outbox.js";
import { currentAttempt } from "./runner/attempt.js";
import { findMistake, markOutage, SetupError } from "./runner/handler.js";
import { findTransactionControl } from "./sql.js";
import { copyAsJson } from "./tasks/json.js";
import { deriveKey } from "./tasks/key.js";
import { GROUP } from "./tasks/options.js";
import { onDeclare } from "./tasks/registry.js";
import { enclosure } from "./tasks/steps/enclosure.js";
import type { RunningJob } from "./tasks/task.js";

export type { Connection, OutboxOptions };

/**
 * Inserts a message into the outbox table, and returns its `message_id`. It never commits.
 *
 * `mortarmq outbox relay` publishes the message if the transaction commits. The value is encoded as by `publish`.
 *
 * @throws If the connection is a pool, or is outside a transaction.
 */
export async function enqueue(
  connection: Connection,
  topic: string,
  value: unknown,
  options: OutboxOptions = {},
): Promise<string> {
  checkNoOptions(arguments[4]);
  return insert(connection, encodeRow(topic, value, options));
}

export interface IdempotentOptions<Input = Delivery> {
  /** Returns the business key of a message, such as its payment id. In a task, it gets the input and the job. */
  key: (input: Input, ...job: JobArgument<Input, RunningJob>) => string | number | bigint;
  /** Functions with the same scope share their keys, so changing it forgets them. */
  scope: string;
}

type JobArgument<Input, Job> = [Input] extends [Delivery] ? [] : [job: Job];

/** The handler of a worker, or the function of a task. A repeat of that has no result if none could be stored. */
export type Idempotent<Input, Result, Job> = [Input] extends [Delivery]
  ? (message: Delivery) => Promise<void>
  : (input: Input, job: Job) => Promise<Awaited<Result> | undefined>;

/**
 * Wraps a function of a message and a connection, so that it takes effect once per business key.
 *
 * The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. A message
 * whose key is recorded is skipped. A task then has the result of the first call, or is rejected if its input differs.
 * The function must not commit or roll back; it throws to undo.
 *
 * @param pool It should have as many connections as the worker's concurrency.
 * @example
 * // As the function of a task, it passes on the input in place of a message, and the job.
 * app.task("charge", idempotent(pool, { scope: "pay", key: (it: Payment) => it.id }, (input, db, job) => "..."));
 */
export function idempotent<Input = Delivery, Result = unknown, Job extends RunningJob = RunningJob>(
  pool: Pool,
  options: IdempotentOptions<Input>,
  apply: (input: Input, db: PoolClient, ...job: JobArgument<Input, Job>) => Result,
): Idempotent<Input, Result, Job> {
  checkNames(options, ["key", "scope"]);
  const { key } = options;
  // The error for a missing one comes later, when it can name the former default.
  const { scope } = options as { scope?: string };
  if (typeof key !== "function") throw new TypeError("key must be a function of the message");
  if (typeof apply !== "function") throw new TypeError("the third argument must be a function of (message, db)");
  if (typeof pool.connect !== "function" || "connectionParameters" in pool)
    throw new TypeError("idempotent needs a pg.Pool");

  // Without a listener, an idle connection that breaks would end the process. The pool replaces it.
  if (pool instanceof EventEmitter && pool.listenerCount("error") === 0) pool.on("error", ignore);

  /** The statements that have prepared the table. */
  const prepared = new Set<string>();
  let isFunctionOfTask = false;
  // A worker warns of a handler that declares a second parameter.
  const handle = async (input: Input, ...[second]: unknown[]): Promise<unknown> => {
    const call = callOf(input, second);
    const job = call.job as JobArgument<Input, Job>;
    const [task] = call.job;
    // Only a message shows which scope its handler's keys have had.
    if (scope === undefined) throw new SetupError(scopeProblem(call.formerScope));
    const record = [scope, checked(key(input, ...job))];
    // The output of a schema can differ between attempts, as with a default of the current time.
    const digest = task && deriveKey("", isFunctionOfTask ? task.input : (asJson(input, "input") ?? task.input));

    const setup = (task ? [CREATE, ADD_COLUMNS] : [CREATE]).filter((statement) => !prepared.has(statement));
    const { db, isNew } = await begin(pool, record, setup);
    for (const statement of setup) prepared.add(statement);

    let result;
    try {
      const followUps = countFollowUps();
      const run = (): Promise<unknown> => confineToTransaction(db, (confined) => apply(input, confined, ...job));
      // A step that suspended the job in there would leave the transaction open for ever.
      if (isNew) result = await (task ? enclosure.run("idempotent", run) : run());
      else if (digest) result = await replay(db, record, digest);
      checkNotPostponed(input as Delivery);
      checkResult(result, { hasFollowUps: countFollowUps() > followUps });

      // A function that was told to stop may have returned with only a part of its work done.
      call.signal.throwIfAborted();
      if (isNew && digest) {
        const text = JSON.stringify(asJson(result, "result"));
        await db.query(STORE_OUTCOME, [digest, text, ...record]).catch(explainFailedCommit);
      }
      await db.query(COMMIT).catch(explainFailedCommit);
    } catch (error) {
      await rollBack(db);
      throw error;
    }
    release(db);
    return task ? result : undefined;
  };

  onDeclare.set(handle, (task) => {
    if (scope === undefined) throw new TypeError(`${task}: ${scopeProblem(`${task}/${GROUP}`)}`);
    isFunctionOfTask = true;
  });
  return handle as Idempotent<Input, Result, Job>;
}

/** What differs between a call by a worker, with a message, and one by a task, with an input and a job. */
interface Call {
  /** The scope under which 0.5.0 recorded its keys by default. */
  formerScope: string;
  signal: AbortSignal;
  /** The last argument of the application's functions, which only a task has. */
  job: [] | [RunningJob];
}

function callOf(first: unknown, second: unknown): Call {
  if (isObject(second) && typeof second.task === "string") {
    const job = second as unknown as RunningJob;
    return { formerScope: `${job.task}/${GROUP}`, signal: job.signal, job: [job] };
  }

  const { topic, group, signal } = Object(first) as Partial<Delivery>;
  if (!signal) throw new TypeError("an idempotent function takes a message, or the input and the job of a task");
  return { formerScope: `${String(topic)}/${String(group)}`, signal, job: [] };
}

function scopeProblem(former: string): string {
  return `idempotent needs a scope that never changes; to keep any keys that are recorded, write \`scope: "${former}"\``;
}

/** Is `undefined` if JSON would change the value. Such a result does not fail its job, so it must not undo the effect. */
function asJson(value: unknown, subject: "input" | "result"): unknown {
  try {
    return copyAsJson(value, subject, subject === "input" ? (it) => it.toJSON() : undefined);
  } catch {
    return undefined;
  }
}

/** Returns the result of the call that has recorded the key. */
async function replay(db: PoolClient, record: string[], digest: string): Promise<unknown> {
  const [first] = (await db.query<{ digest: string | null; result: string | null }>(READ_OUTCOME, record)).rows;
  if (first?.digest && first.digest !== digest) {
    const problem = `the key ${JSON.stringify(record[1])} has already taken effect with another input`;
    throw new Reject(`${problem}; use another key, or remove the parts that vary, such as times`);
  }
  return first?.result ? parseExactly(first.result) : undefined;
}

function countFollowUps(): number {
  return currentAttempt.getStore()?.followUps?.size ?? 0;
}

function checkResult(result: unknown, { hasFollowUps }: { hasFollowUps: boolean }): void {
  const mistake = findMistake(result);
  if (mistake) throw mistake;

  // After a crash between the two commits, the function would be skipped and its output lost.
  if (result instanceof Publish) {
    throw new TypeError("an idempotent function must not return Publish; return it from a handler that calls this one");
  }
  if (hasFollowUps) {
    throw new TypeError("an idempotent function must not call followUp; use `enqueue(input, { connection: db })`");
  }
}

/** Begins a transaction and records the key. It passes every connection that a restart of the server has ended. */
async function begin(pool: Pool, record: string[], setup: string[]): Promise<{ db: PoolClient; isNew: boolean }> {
  for (let remaining = pool.totalCount; ; remaining--) {
    const db = await pool.connect().catch((error: unknown) => {
      if (!pool.ending) markOutage(error);
      throw error;
    });
    // The next query reports a broken connection.
    db.on("error", ignore);

    try {
      for (const statement of setup) await db.query(statement);
      await db.query("BEGIN");
      return { db, isNew: (await db.query(RECORD, record)).rowCount === 1 };
    } catch (error) {
      const { isBroken } = await rollBack(db);
      if (isBroken && remaining > 0) continue;
      if (isBroken) markOutage(error);
      throw error;
    }
  }
}

/** Also returns the connection to its pool. */
async function rollBack(db: PoolClient): Promise<{ isBroken: boolean }> {
  let isBroken = false;
  await db.query("ROLLBACK").catch(() => (isBroken = true));
  release(db, { isBroken });
  return { isBroken };
}

function release(db: PoolClient, { isBroken = false } = {}): void {
  db.off("error", ignore);
  db.release(isBroken);
}

type Query = string | { text?: string; submit?: unknown; callback?: unknown };

/** Gives the function a connection on which it can write only in the current transaction. */
async function confineToTransaction(db: PoolClient, apply: (db: PoolClient) => unknown): Promise<unknown> {
  const send = db.query.bind(db) as (...parameters: unknown[]) => unknown;
  let hasReturned = false;
  let lastQuery: unknown;
  let rejection: Error | undefined;
  const reject = (action: string): Error => (rejection ??= new Error(`an idempotent function must not ${action}`));

  const overrides = {
    query(query: Query, ...rest: unknown[]): unknown {
      const { text = "", submit, callback = rest.at(-1) } = typeof query === "string" ? { text: query } : query;
      const statement = findTransactionControl(text);
      if (!statement && !hasReturned) return (lastQuery = send(query, ...rest));

      const error = statement
        ? reject(`run ${statement}; after its transaction has failed or ended, writes would not commit with the key`)
        : reject("use its connection after it has returned; is an `await` missing?");
      if (submit) throw error;
      if (typeof callback !== "function") return Promise.reject(error);
      process.nextTick(callback, error);
      return undefined;
    },
    release(): never {
      throw reject("release its connection");
    },
  };
  const confined = new Proxy(db, {
    get: (_, name): unknown => Reflect.get(Object.hasOwn(overrides, name) ? overrides : db, name),
  });

  try {
    let result = await apply(confined);
    // The writes of `items.map(async ...)` must commit with the key.
    if (Array.isArray(result) && result.some(types.isPromise)) result = await Promise.all(result);

    // If an `await` is missing, a query that is still running can be followed by others. They belong to the effect.
    for (let awaited; awaited !== lastQuery;) {
      awaited = lastQuery;
      await Promise.allSettled([awaited]);
      await setImmediate();
    }

    // The function has caught the error, and may take its writes for undone.
    if (rejection) throw rejection;
    return result;
  } finally {
    hasReturned = true;
  }
}

const ignore = (): void => undefined;

/** Different messages with the same invalid key would count as repeats, and be acked without their effect. */
function checked(key: unknown): string {
  const isText = typeof key === "string" && key !== "" && key.isWellFormed();
  if (isText || typeof key === "bigint" || Number.isSafeInteger(key)) return String(key);
  throw new TypeError(`the business key must be a non-empty string or a safe integer, not ${inspect(key)}`);
}

function explainFailedCommit(cause: { code?: string }): never {
  // These are the codes for "no transaction" and "failed transaction".
  if (cause.code !== "25P01" && cause.code !== "25P02") throw cause as Error;
  throw new Error("the handler returned, but its transaction has failed or ended; did it catch an SQL error?", {
    cause,
  });
}

/** `IF NOT EXISTS` alone fails in concurrent transactions, and for a role that may use the table but not create one. */
const CREATE = `
DO $$ BEGIN
    IF to_regclass('_mortarmq_handled') IS NULL THEN
        PERFORM pg_advisory_xact_lock(hashtext('_mortarmq_handled'));
        CREATE TABLE IF NOT EXISTS _mortarmq_handled (
            scope text NOT NULL,
            key text NOT NULL,
            handled_at timestamptz NOT NULL DEFAULT now(),
            digest text,
            result text,
            PRIMARY KEY (scope, key)
        );
    END IF;
END $$`;
const ALTER =
  "ALTER TABLE _mortarmq_handled ADD COLUMN IF NOT EXISTS digest text, ADD COLUMN IF NOT EXISTS result text";
/** Only tasks use these columns. A table that 0.5.0 has created lacks them. */
const ADD_COLUMNS = `
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = '_mortarmq_handled'::regclass AND attname = 'result') THEN
        ${ALTER};
    END IF;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE 'an idempotent task needs two more columns; as the owner of the table, run: ${ALTER}';
END $$`;
const READ_OUTCOME = "SELECT digest, result FROM _mortarmq_handled WHERE scope = $1 AND key = $2";
const STORE_OUTCOME = "UPDATE _mortarmq_handled SET digest = $1, result = $2 WHERE scope = $3 AND key = $4";
/** If a concurrent transaction has inserted the key, this waits for its result. */
const RECORD = "INSERT INTO _mortarmq_handled (scope, key) VALUES ($1, $2) ON CONFLICT DO NOTHING";
/**
 * A plain `COMMIT` of a failed or ended transaction reports no error. The savepoint does. The commit must be durable,
 * because the ack after it is.
 */
const COMMIT = `
SAVEPOINT mortarmq;
SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off';
COMMIT`;
