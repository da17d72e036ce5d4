/** Recognizes the database transactions that middleware provides. A rollback would undo the work of a saved step. */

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
