/** Commits the transaction that a handler has returned. */

import { StaleLeaseError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { backOff } from "../outage.js";
import { isTransient, send, type Request } from "../request.js";

/** Repeats a transaction through outages, and returns whether its message is acked. Throws a refusal. */
export async function transact(nodes: Nodes, request: Request, warn: (text: string) => void): Promise<boolean> {
  for (let mayBeCommitted = false; ;) {
    try {
      await send(nodes, { ...request, hasConnected: true });
      return true;
    } catch (error) {
      if (error instanceof StaleLeaseError) {
        if (!error.acked) {
          warn("lost a lease: it ended before its transaction, so the message may be handled again");
        } else if (error.committed === false || !mayBeCommitted) {
          warn("dropped the output of a handler: its message was already acked");
        }
        return error.acked;
      }
      if (!isTransient(error)) throw error;
      mayBeCommitted ||= error.outcome === "unknown";
      await backOff(nodes, { action: "commit a transaction", error, warn, signal: request.signal });
    }
  }
}
