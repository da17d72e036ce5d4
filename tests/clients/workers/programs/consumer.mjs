// A plain worker for the topic `mail`. consumer.py mirrors it.

import { Client, Worker } from "mortarmq";

import { record } from "./app.mjs";

const handle = ({ id }) => record("began", { job: id });
await new Worker(new Client(), "mail", handle, { leaseMs: 1000 * process.env.LEASE_S }).run();
