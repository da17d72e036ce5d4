/** Keeps the apps of a test away from every broker but those that the test has started. */

import { runInThisContext } from "node:vm";

import { shared } from "../copies.js";
import { Client, nodesOf } from "./index.js";

/** Returns the client itself, unless test brokers run and it leads to another broker. */
export function redirected(client: Client): Client {
  const brokers = listedBrokers();
  const newest = brokers.at(-1);
  if (newest === undefined) return client;

  const { urls, timeoutMs, tracing } = nodesOf(client);
  if (urls.every((url) => brokers.includes(url))) return client;

  const clients = substitutes.get(newest) ?? new WeakMap<Client, Client>();
  const substitute = clients.get(client) ?? new Client({ urls: newest, token: "", timeoutMs, tracing });
  substitutes.set(newest, clients.set(client, substitute));
  return substitute;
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
    if (urls.length > 0) env[VARIABLE] = urls.join(",");
    else Reflect.deleteProperty(env, VARIABLE);
  }
}

function listedBrokers(): string[] {
  const inherited = process.env[VARIABLE]?.split(",").filter((url) => url && !ownBrokers.has(url)) ?? [];
  return [...inherited, ...ownBrokers];
}

/** Has the URLs of the test brokers, newest last. Child processes inherit it. */
const VARIABLE = "MORTARMQ_TEST_BROKERS";
/** Those that this process has started. They count even after a test has restored an earlier environment. */
const ownBrokers = shared("testBrokers", () => new Set<string>());
/** By the URL of a test broker. Tasks remember their topics for each client, so no client serves two brokers. */
const substitutes = new Map<string, WeakMap<Client, Client>>();
