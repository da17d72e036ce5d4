/** The arguments and requests of the calls on exchanges. */

import { checkNames } from "../checks.js";
import { encode, type PublishOptions } from "../message.js";
import { segments, type Request } from "../request.js";
import type { Binding, ExchangeType } from "../views.js";

export interface ExchangeOptions {
  /** The exchange for messages that match no binding. */
  alternate?: string;
  /** Whether it receives messages only from other exchanges. */
  internal?: boolean;
  /** Whether it is deleted when its last binding is removed. */
  autoDelete?: boolean;
  /** The header that holds a message's delay in milliseconds. */
  delayHeader?: string;
}

export interface RouteOptions extends PublishOptions {
  /** It selects the bindings. Unlike `key`, it orders nothing. */
  routingKey?: string;
  /** If false, a message that matches no topic is discarded, and the result has 0 copies. */
  mandatory?: boolean;
  /** The time after which it is dropped if it has not been delivered. It starts after the delay. */
  ttlMs?: number;
}

/** The result of a publish to an exchange. */
export interface Routed {
  /** The number of topics that stored the message. */
  copies: number;
  /** Whether this is the result of an earlier request, possibly an earlier attempt of the same call. */
  deduplicated: boolean;
}

export function exchangeRequest(method: Request["method"], ...names: string[]): Request {
  return { method, path: `/exchanges${segments(names, "an exchange")}` };
}

export function createRequest(name: string, type: ExchangeType, options: ExchangeOptions): Request {
  checkNames(options, ["alternate", "internal", "autoDelete", "delayHeader"]);
  const { autoDelete, delayHeader, ...others } = options;

  const body = { name, type, auto_delete: autoDelete, delay_header: delayHeader, ...others };
  return { ...exchangeRequest("POST"), body, finalCode: "QUOTA_EXCEEDED" };
}

export function bindingRequest(source: string, action: "bind" | "unbind", binding: Binding): Request {
  checkNames(binding, ["topic", "exchange", "key", "match"], "the binding");
  // JSON would omit such a header, and the binding would match other messages.
  for (const [name, value] of Object.entries<unknown>(binding.match?.headers ?? {})) {
    if (value === undefined) throw new TypeError(`the header ${JSON.stringify(name)} needs a value, or null for any`);
  }

  return { ...exchangeRequest("POST", source, action), body: binding, finalCode: "QUOTA_EXCEEDED" };
}

export function routeRequest(exchange: string, value: unknown, options: RouteOptions): Request {
  const { routingKey, mandatory, ...others } = options;
  const body = { routing_key: routingKey, mandatory, message: encode({ ...others, value }) };
  return { ...exchangeRequest("POST", exchange, "route"), body, span: { topic: exchange } };
}
