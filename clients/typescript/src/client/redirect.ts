/** Keeps the apps of a test away from every broker but those that the test has started. */

import { runInThisContext } from "node:vm";

import { shared } from "../copies.js";
import { TEST_BROKERS, type ClientOptions } from "../nodes.js";
import { Client, nodesOf } from "./index.js";

/** Returns the client itself, unless test brokers run and it leads to another broker, or a test runs without one. */
export function redirected(client: Client): Client {
  const brokers = listedBrokers();
  const newest = brokers.at(-1);
  if (newest === undefined) return needsTestBroker() ? refusing(client, NEEDS_TEST_BROKER) : client;

  const { urls, timeoutMs, tracing } = nodesOf(client);
  if (urls.every((url) => brokers.includes(url))) return client;

  const clients = substitutes.getOrInsertComputed(newest, () => new WeakMap());
  return clients.getOrInsertComputed(client, () => testClient({ urls: newest, token: "", timeoutMs, tracing }));
}

/** A client of a test broker, which has no TLS, even if the environment has a CA and does not list that broker. */
export function testClient(options: ClientOptions): Client {
  const client = new Client(options);
  nodesOf(client).refusal = undefined;
  return client;
}

/** A client whose requests fail with the reason. Nothing else may, because a task can be called without any broker. */
export function refusing(client: Client, reason: string): Client {
  const known = refusers.get(client);
  if (known && nodesOf(known).refusal === reason) return known;

  const substitute = new Client({ urls: nodesOf(client).urls, token: "" });
  nodesOf(substitute).refusal = reason;
  refusers.set(client, substitute);
  return substitute;
}

function needsTestBroker(): boolean {
  const { env } = process;
  return RUNNER_VARIABLES.some((name) => env[name]) && withoutRedirect.size === 0 && env[OPT_OUT] !== "1";
}

export function listTestBroker(url: string): void {
  ownBrokers.add(url);
  writeVariable(listedBrokers());
}

export function unlistTestBroker(url: string): void {
  substitutes.delete(url);
  ownBrokers.delete(url);
  writeVariable(listedBrokers().filter((listed) => listed !== url));
}

/** Jest gives each test file a copy of `process`. Child processes do not inherit its `env`, and it never exits. */
export function realProcess(): NodeJS.Process {
  return runInThisContext("process") as NodeJS.Process;
}

function writeVariable(urls: string[]): void {
  for (const { env } of [process, realProcess()]) {
    if (urls.length > 0) env[TEST_BROKERS] = urls.join(",");
    else Reflect.deleteProperty(env, TEST_BROKERS);
  }
}

function listedBrokers(): string[] {
  const inherited = process.env[TEST_BROKERS]?.split(",").filter((url) => url && !ownBrokers.has(url)) ?? [];
  return [...inherited, ...ownBrokers];
}

/** Those that this process has started. They count even after a test has restored an earlier environment. */
const ownBrokers = shared("testBrokers", () => new Set<string>());
/** By the URL of a test broker. Tasks remember their topics for each client, so no client serves two brokers. */
const substitutes = new Map<string, WeakMap<Client, Client>>();
const refusers = new WeakMap<Client, Client>();

/** The running test brokers of this process that leave every app its address, which may be that of a proxy. */
export const withoutRedirect = shared("testBrokersWithoutRedirect", () => new Set<object>());
/** `node --test`, Jest and Vitest set these in the processes that run tests. */
const RUNNER_VARIABLES = ["NODE_TEST_CONTEXT", "JEST_WORKER_ID", "VITEST_WORKER_ID"];
const OPT_OUT = "MORTARMQ_TEST_REAL_BROKER";
const NEEDS_TEST_BROKER =
  "a test is running without a test broker, so this app would use its real one; start one first, with " +
  `\`await Broker.start()\` from mortarmq/testing. To use the real broker, set ${OPT_OUT}=1`;
