/**
 * Applies the effect of each message once, in a PostgreSQL database. Works with the package `pg`.
 *
 * @module
 */

import { inspect, types } from "node:util";

import type { Pool, PoolClient } from "pg";

import { checkNames } from "./checks.js";
import { Publish, type Delivery } from "./message.js";

export interface IdempotentOptions {
  /** Returns the business key of a message, such as its payment id. */
  key: (message: Delivery) => string | number | bigint;
  /** Handlers with the same scope share their keys. Defaults to `topic/group`. */
  scope?: string;
}

/**
 * Wraps a function of a message and a connection, so that it takes effect once per business key.
 *
 * The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. A message
 * whose key is recorded is skipped. The function must not commit or roll back; it throws to undo.
 *
 * @param pool It should have as many connections as the worker's concurrency.
 */
export function idempotent(
  pool: Pool,
  options: IdempotentOptions,
  apply: (message: Delivery, db: PoolClient) => unknown,
): (message: Delivery) => Promise<void> {
  checkNames(options, ["key", "scope"]);
  const { key, scope } = options;
  let hasTable = false;
  return async (message) => {
    const record = [scope ?? `${message.topic}/${message.group}`, checked(key(message))];
    const db = await pool.connect();
    // Without a listener, a broken connection would end the process. The next query reports it.
    const ignore = (): void => undefined;
    db.on("error", ignore);
    let isBroken = false;
    try {
      if (!hasTable) await db.query(CREATE);
      hasTable = true;
      await db.query("BEGIN");
      const result = (await db.query(RECORD, record)).rowCount && (await apply(message, db));
      if (types.isGeneratorObject(result))
        throw new TypeError("the handler returned a generator instead of doing its work");
      // After a crash between the two commits, the function would be skipped and its output lost.
      if (result instanceof Publish)
        throw new TypeError(
          "an idempotent function must not return Publish; return it from a handler that calls this one",
        );
      // A function that was told to stop may have returned with only a part of its work done.
      message.signal.throwIfAborted();
      await db.query(COMMIT).catch(explainFailedCommit);
    } catch (error) {
      await db.query("ROLLBACK").catch(() => (isBroken = true));
      throw error;
    } finally {
      db.off("error", ignore);
      db.release(isBroken);
    }
  };
}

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
            PRIMARY KEY (scope, key)
        );
    END IF;
END $$`;
/** If a concurrent transaction has inserted the key, this waits for its result. */
const RECORD = "INSERT INTO _mortarmq_handled (scope, key) VALUES ($1, $2) ON CONFLICT DO NOTHING";
/** A plain `COMMIT` of a failed or ended transaction reports no error. The savepoint does. */
const COMMIT = "SAVEPOINT mortarmq; COMMIT";
