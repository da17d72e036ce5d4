import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { Client } from "mortarmq";
import { App } from "mortarmq/tasks";

import { broker, client, serve, until } from "./support.js";

export const PACKAGE = join(import.meta.dirname, "../");
export const COMMAND = join(PACKAGE, "dist/command/main.js");

/** The options of a test that uses `Temporal`, which is optional in a build of Node.js. */
export const NEEDS_TEMPORAL = { skip: !globalThis.Temporal && "this build of Node.js has no Temporal" };

let names = 0;

export function newName() {
  return `task${names++}`;
}

/** A logger whose `lines` collects the messages of all levels, and `records` their other arguments too. */
export function newLogger() {
  const lines = [];
  const records = [];
  const writer = (level) => (message, error, job) => {
    lines.push(message);
    records.push({ level, message, error, job });
  };
  return { lines, records, info: writer("info"), warn: writer("warn"), error: writer("error") };
}

/** An app whose logger keeps its records. */
export function newApp(options) {
  const logger = newLogger();
  return { app: new App(client, { logger, ...options }), records: logger.records };
}

export function fail() {
  throw new Error("boom");
}

/** Starts a worker that ends with the test, and waits until its topics exist. */
export async function work(t, app, options) {
  const controller = new AbortController();
  const logger = newLogger();
  const done = app.run({ logger, signal: controller.signal, concurrency: 1, graceMs: 0, ...options });
  const stop = () => {
    controller.abort();
    return done;
  };

  t.after(() => stop().catch(() => {}));
  // The polling must end with a worker that fails, or it would keep the process alive until its timeout.
  let hasEnded = false;
  const hasStarted = () => hasEnded || logger.lines.some((line) => line.includes(" serves "));
  await Promise.race([done.finally(() => (hasEnded = true)), until(hasStarted)]);
  return { log: logger.lines, records: logger.records, done, stop };
}

/** A promise with its `open`, for a job that must wait for the test. */
export function gate() {
  const { promise, resolve } = Promise.withResolvers();
  return Object.assign(promise, { open: resolve });
}

/** The values that the broker has of a job. */
export async function savedBy({ id }) {
  return (await (await fetch(`${broker.url}/v1/jobs/${id}/saved`)).json()).values;
}

/** The number of long polls that wait for a topic. */
export async function polls(topic) {
  const { workers = [] } = await client.getGroup(topic);
  return workers.reduce((sum, { waiting }) => sum + waiting, 0);
}

/**
 * A client whose requests pass a proxy, with that proxy's `url`. `intercept` can delay, replace or destroy each
 * response of the broker. `refuse` gets each response first, and returns whether it has sent it without the broker.
 */
export async function proxied(t, intercept, { refuse, ...options } = {}) {
  const { url } = await serve(t, async (request, body, response) => {
    if (refuse?.(response)) return;
    const { method, headers } = request;
    const init = { method, body: body.length > 0 ? body : undefined, headers: { ...headers, host: "127.0.0.1" } };
    const reply = await fetch(broker.url + request.url, init).catch(() => Response.error());
    const text = await reply.text().catch(() => "");
    await intercept(request.url, text, response, body.toString());
    if (!response.headersSent) response.writeHead(reply.status || 502).end(text);
  });
  return Object.assign(new Client({ urls: url, token: "", ...options }), { url });
}

/** Collects the warnings of the process during a test. */
export function warnings(t) {
  const texts = [];
  t.mock.method(process, "emitWarning", (text) => texts.push(text));
  return texts;
}

/** Writes files into a directory inside the package, where they can import it and its development dependencies. */
export function writeFiles(t, files) {
  mkdirSync(join(PACKAGE, "build"), { recursive: true });
  const directory = mkdtempSync(join(PACKAGE, "build/test-"));
  t.after(() => rmSync(directory, { recursive: true }));

  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text);
  return directory;
}

/** Starts Node.js beside the test's broker. `output` collects both streams, and `exited` resolves to the exit code. */
export function startNode(t, cwd, ...args) {
  const env = { ...process.env, MORTARMQ_URL: broker.url, MORTARMQ_TOKEN: "", PORT: "0" };
  const child = spawn(process.execPath, args, { cwd, env });
  const started = { child, output: "", exited: once(child, "close").then(([code]) => code) };

  for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (started.output += data));
  t.after(() => child.kill("SIGKILL"));
  return started;
}
