/** Inserts a message into the outbox table. It needs no types of `pg`, so that tasks can use it. */

import { randomUUID } from "node:crypto";

import { checkJson, checkNames, DELAY_MAX_MS, isIntegerIn, isObject } from "./checks.js";
import { encodeBatch, inherited, type PublishOptions } from "./message.js";
import { shared } from "./copies.js";

/** A `pg.Client`, or a client from `pool.connect()`, after `BEGIN`. */
export interface Connection {
  query(text: string, values: unknown[]): Promise<unknown>;
}

export interface OutboxOptions extends Pick<PublishOptions, "key" | "headers" | "priority" | "delayMs"> {
  /** As the relay's `--table`; `mortarmq_outbox` by default. */
  table?: string;
}

/** A valid row. An insert that violated a constraint would abort the application's transaction. */
export interface Row {
  statement: string;
  /** The client chooses it, so that the application needs no privilege but `INSERT`. */
  messageId: string;
  values: unknown[];
}

interface Fields {
  payload: unknown;
  payload_encoding?: string;
  headers?: Record<string, string>;
  delay_ms?: number;
}

/** `OpenTelemetry` sets this, because an insert has no client whose `tracing` it could use. */
export const outboxTracing: { addSpanContext?: (fields: Pick<Fields, "headers">) => Pick<Fields, "headers"> } = shared(
  "outboxTracing",
  () => ({}),
);

export function encodeRow(topic: string, value: unknown, options: OutboxOptions): Row {
  checkNames(options, ["key", "headers", "priority", "delayMs", "table"]);
  const { key = "", priority = 0, table = "mortarmq_outbox", ...others } = options;
  checkText("topic", topic);
  if (!/^[A-Za-z0-9._@:~-]{1,200}$/.test(topic)) {
    throw new TypeError(`${JSON.stringify(topic)} is not the name of a topic`);
  }
  checkText("key", key);
  if (Buffer.byteLength(key) > KEY_BYTES_MAX) throw new RangeError(`key must have at most ${KEY_BYTES_MAX} bytes`);
  if (!isIntegerIn(priority, 0, 255)) throw new RangeError("priority must be an integer from 0 to 255");

  const [fields] = encodeBatch([{ value, ...others }]) as [Fields];
  if (!isIntegerIn(fields.delay_ms ?? 0, 0, DELAY_MAX_MS)) throw new RangeError("delayMs must be from 0 to 100 years");

  const messageId = randomUUID();
  return {
    statement: `INSERT INTO ${quoteTable(table)} ${COLUMNS_AND_VALUES}`,
    messageId,
    values: [messageId, topic, key || null, encodeValue(fields), encodeHeaders(fields), priority, fields.delay_ms],
  };
}

/** Returns the row's `message_id`. */
export async function insert(connection: Connection, row: Row): Promise<string> {
  checkTransaction(connection);
  await connection.query(row.statement, row.values);
  return row.messageId;
}

/** As `insert`, for a row that takes time to prepare. A caller that does not await it may end its transaction meanwhile. */
export async function insertPrepared(connection: Connection, prepare: () => Promise<Row>): Promise<string> {
  checkTransaction(connection);
  const [transaction, row] = await Promise.all([connection.query(`SELECT ${TRANSACTION_ID} AS id`, []), prepare()]);
  const [{ id }] = (transaction as { rows: [{ id: string }] }).rows;

  const result = await connection.query(`${row.statement} WHERE ${TRANSACTION_ID} = $8`, [...row.values, id]);
  if ((result as { rowCount: number }).rowCount === 0) {
    throw new Error("the transaction has ended, so the job was not enqueued; await enqueue before COMMIT or ROLLBACK");
  }
  return row.messageId;
}

function checkTransaction(connection: Connection): void {
  const given = Object(connection) as Partial<Connection> & { getTransactionStatus?: () => string | null };
  // A pool would run the insert on any connection, outside the transaction.
  if (typeof given.query !== "function" || "totalCount" in given) {
    throw new TypeError("pass the connection of your transaction: a pg.Client, or the result of pool.connect()");
  }
  // Older versions of `pg` do not report this. It is null until the client has connected.
  const status = given.getTransactionStatus?.();
  if (status === "I" || status === null) {
    throw new Error("the connection is outside a transaction, so the message would commit alone; await BEGIN first");
  }
}

function encodeValue({ payload, payload_encoding }: Fields): Buffer {
  const bytes = payload_encoding ? Buffer.from(payload as string, "base64") : Buffer.from(JSON.stringify(payload));
  // This comes second, because `stringify` reports a circular value.
  checkJson(payload, "value");
  if (!isIntegerIn(bytes.length, 1, VALUE_BYTES_MAX)) {
    throw new RangeError(`the value must have 1 to ${VALUE_BYTES_MAX} bytes, not ${bytes.length}`);
  }
  return bytes;
}

function encodeHeaders(fields: Fields): string {
  if (!isObject(fields.headers ?? {})) throw new TypeError("headers must be an object");
  const headers = (outboxTracing.addSpanContext?.(fields) ?? fields).headers ?? {};
  for (const [name, text] of Object.entries<string | undefined>(headers)) {
    checkText("the name of a header", name);
    if (text !== undefined) checkText(`the header ${JSON.stringify(name)}`, text);
  }
  const id = headers["message-id"];
  if (id !== undefined && id === inherited.getStore()?.headers["message-id"]) {
    throw new Error("omit the handled message's header message-id, or the new message would pass for a repeat");
  }
  return JSON.stringify(headers);
}

/** Accepts the same names as the relay's `--table`. */
function quoteTable(table: string): string {
  checkText("table", table);
  const parts = table.split(".");
  if (
    parts.length > 2 ||
    parts.some((part) => /["\p{Cc}]/u.test(part) || !isIntegerIn(Buffer.byteLength(part), 1, 63))
  ) {
    throw new TypeError(
      `table must be NAME or SCHEMA.NAME, each of 1 to 63 bytes and without quotes, not ${JSON.stringify(table)}`,
    );
  }
  return parts.map((part) => `"${part}"`).join(".");
}

function checkText(subject: string, text: unknown): void {
  if (typeof text !== "string") throw new TypeError(`${subject} must be a string, not ${typeof text}`);
  if (text.includes("\0") || !text.isWellFormed()) {
    throw new TypeError(`${subject} has a NUL or a lone surrogate, which PostgreSQL cannot store`);
  }
}

const COLUMNS_AND_VALUES = `(message_id, topic, key, value, headers, priority, run_at)
SELECT $1::uuid, $2, $3, $4::bytea, $5::jsonb, $6::smallint, clock_timestamp() + $7::bigint * interval '1 millisecond'`;
const TRANSACTION_ID = "pg_current_xact_id()::text";
const KEY_BYTES_MAX = 255;
const VALUE_BYTES_MAX = 2 ** 20;
