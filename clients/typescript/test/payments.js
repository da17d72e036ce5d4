// The application of `tests/clients/test_payments.py`, which describes its arguments.

import { Client, Worker } from "mortarmq";
import { idempotent } from "mortarmq/postgres";
import pg from "pg";

const client = new Client();

async function publish(count) {
  for (let first = 0; first < Number(count); first += 5) {
    const payments = [0, 1, 2, 3, 4].map((index) => ({ id: first + index, account: (first + index) % 50 }));
    await client.publishBatch(
      "payments",
      payments.map((value) => ({ value, key: String(value.account) })),
    );
  }
}

async function postgres(schema, group, lastCall) {
  const pool = new pg.Pool({ options: `-csearch_path=${schema}` });
  const pay = (message, db = pool) => {
    const { id, account } = message.json();
    return db.query("INSERT INTO ledger (id, account) VALUES ($1, $2)", [id, account]);
  };
  const handler =
    group === "once" ? idempotent(pool, { scope: "test", key: (message) => message.json().id }, pay) : pay;
  let calls = 0;
  const handle = async (message) => {
    await handler(message);
    if (++calls === Number(lastCall)) process.kill(process.pid, "SIGKILL");
  };
  await new Worker(client, "payments", handle, { group, concurrency: 4, prefetch: 20, leaseMs: 1000 }).run();
}

const [command, ...rest] = process.argv.slice(2);
await { publish, postgres }[command](...rest);
