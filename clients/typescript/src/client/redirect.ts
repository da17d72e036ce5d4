/** Keeps the apps of a test away from every broker but those that the test has started. */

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
  process.env[VARIABLE] = [...listedBrokers(), url].join(",");
}

export function unlistTestBroker(url: string): void {
  substitutes.delete(url);

  const others = listedBrokers().filter((listed) => listed !== url);
  if (others.length > 0) process.env[VARIABLE] = others.join(",");
  else Reflect.deleteProperty(process.env, VARIABLE);
}

function listedBrokers(): string[] {
  return process.env[VARIABLE]?.split(",").filter(Boolean) ?? [];
}

/** Has the URLs of the test brokers, newest last. Child processes and other copies of this package read it too. */
const VARIABLE = "MORTARMQ_TEST_BROKERS";
/** By the URL of a test broker. Tasks remember their topics for each client, so no client serves two brokers. */
const substitutes = new Map<string, WeakMap<Client, Client>>();
