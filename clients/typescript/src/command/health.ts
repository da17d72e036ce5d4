/** Answers the probes of a container. */

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import { WorkerError } from "./arguments.js";

/** Listens on all interfaces until the process ends, and returns the port. Every path but `/readyz` is always 200. */
export async function serveHealth(port: number, isReady: () => boolean): Promise<number> {
  const server = createServer({ requestTimeout: REQUEST_MS, headersTimeout: REQUEST_MS }, (request, response) => {
    const isOk = request.url?.split("?")[0] !== "/readyz" || isReady();
    response.writeHead(isOk ? 200 : 503, { "content-type": "text/plain", "cache-control": "no-store" });
    response.end(isOk ? "ok\n" : "not ready\n");
  });
  server.timeout = REQUEST_MS;
  server.maxConnections = CONNECTIONS_MAX;

  try {
    await once(server.listen(port), "listening");
  } catch (error) {
    throw new WorkerError(`cannot listen on --health-port ${port}: ${(error as Error).message}`);
  }
  server.on("error", console.error);
  return (server.address() as AddressInfo).port;
}

const REQUEST_MS = 5000;
/** Clients of this port must not use up the descriptors that the parent needs for its children. */
const CONNECTIONS_MAX = 512;
