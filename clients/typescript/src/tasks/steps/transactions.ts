/** Recognizes the database transactions that middleware provides. A rollback undoes no save and no enqueue. */

import { currentAttempt } from "../../runner/attempt.js";
import { enclosure } from "./enclosure.js";

/** Most transactions do not show that they have ended, so middleware that enqueues after its commit is not checked. */
export function isInProvidedTransaction(): boolean {
  const attempt = currentAttempt.getStore();
  if (!attempt?.isInFunction) return false;
  const caller = enclosure.getStore();
  return hasTransaction((typeof caller === "object" ? caller.job : undefined) ?? attempt.job);
}

export function hasTransaction(provided: object): boolean {
  return Object.entries(provided).some(([name, value]) => name !== "input" && isTransaction(value));
}

function isTransaction(value: unknown): boolean {
  if (Object(value) !== value) return false;
  const db = value as Record<string, unknown>;

  // Only newer versions of `pg` report whether a connection is in a transaction. A pool has no parameters.
  if ("connectionParameters" in db && "query" in db) {
    return typeof db.getTransactionStatus !== "function" || (db as unknown as PgClient).getTransactionStatus() !== "I";
  }
  // Knex and Kysely.
  if ("isTransaction" in db) return db.isTransaction === true;
  // Prisma.
  if ("$executeRaw" in db) return db.$connect === undefined;
  // Drizzle can wrap a connection that is in a transaction.
  if ("$client" in db && isTransaction(db.$client)) return true;
  return MEMBERS.some((names) => names.every((name) => name in db));
}

interface PgClient {
  getTransactionStatus(): string | null;
}

/** The members by which the transactions of Drizzle, Sequelize and Postgres.js differ from their pools. */
const MEMBERS = [
  ["rollback", "nestedIndex"],
  ["rollback", "sequelize"],
  ["savepoint", "unsafe"],
];
