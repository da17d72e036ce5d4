/**
 * Spans by OpenTelemetry's messaging conventions. Install `@opentelemetry/api` beside this package.
 *
 * @module
 */

import { context, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import type { Attributes, Context, Link, Span, SpanOptions, Tracer } from "@opentelemetry/api";

import { isError } from "./checks.js";
import { MortarMQError, Postpone } from "./errors.js";
import { inherited, type Delivery, type Message } from "./message.js";
import type { Tracing } from "./nodes.js";
import { outboxTracing } from "./outbox.js";
import type { Request } from "./request.js";
import { shareClasses } from "./copies.js";

interface Carrier {
  headers?: Record<string, string>;
}

interface Stored {
  messages: { id: string; partition: number; offset: number }[];
}

/**
 * Pass this to a client as `tracing`. It uses the global propagator, and by default the global provider.
 *
 * Once a process has created one, its outbox rows carry the context of the current span.
 */
export class OpenTelemetry implements Tracing {
  readonly #tracer: Tracer;

  constructor(tracerProvider = trace.getTracerProvider()) {
    this.#tracer = tracerProvider.getTracer("mortarmq");
    outboxTracing.addSpanContext = withActiveContext;
  }

  process<T>(message: Delivery, url: string, run: () => Promise<T>): Promise<T> {
    const attributes = {
      ...common("process", "process", message.topic, url),
      ...identity(message.id, message.partition, message.sequence),
      "messaging.consumer.group.name": message.group,
      "messaging.message.body.size": message.value.length,
      "messaging.mortarmq.message.attempt": message.attempt,
      "messaging.mortarmq.message.cause": message.cause,
    };
    const parent = propagation.extract(ROOT_CONTEXT, message.headers);
    return this.#span(parent, { kind: SpanKind.CONSUMER, attributes, links: links([message]) }, run);
  }

  /** One span covers all retries. */
  request<T>(request: Request, url: string, send: (request: Request) => Promise<T>): Promise<T> {
    if (!request.span) return send(request);
    if ("topic" in request.span) return this.#send(request, common("send", "send", request.span.topic, url), send);

    const { action, group, messages } = request.span;
    const { topic } = messages[0] as Message;
    const attributes = {
      ...common("settle", action, topic, url),
      ...batch(messages),
      "messaging.consumer.group.name": group,
    };
    return this.#span(ROOT_CONTEXT, { kind: SpanKind.CLIENT, attributes, links: links(messages) }, () => send(request));
  }

  #send<T>(request: Request, attributes: Attributes, send: (request: Request) => Promise<T>): Promise<T> {
    const given = request.body as { messages: Carrier[] } | { message: Carrier };
    const messages = "message" in given ? [given.message] : given.messages;
    const ownContexts = messages.filter(hasOwnContext);
    const kind = ownContexts.length === messages.length ? SpanKind.CLIENT : SpanKind.PRODUCER;
    const options = { kind, attributes: { ...attributes, ...batch(messages) }, links: links(ownContexts) };

    return this.#span(context.active(), options, async (span) => {
      const injected = {};
      propagation.inject(trace.setSpan(context.active(), span), injected);
      const sent = messages.map((message) => withContext(message, injected));
      const body = "message" in given ? { ...given, message: sent[0] } : { ...given, messages: sent };
      const response = await send({ ...request, body });

      const stored = (response as Partial<Stored> | undefined)?.messages?.[0];
      if (stored && messages.length === 1) span.setAttributes(identity(stored.id, stored.partition, stored.offset + 1));
      return response;
    });
  }

  #span<T>(parent: Context, options: SpanOptions, run: (span: Span) => Promise<T>): Promise<T> {
    const { attributes = {} } = options;
    const name = [attributes["messaging.operation.name"], attributes["messaging.destination.name"]].join(" ");

    return this.#tracer.startActiveSpan(name, options, parent, async (span) => {
      try {
        return await run(span);
      } catch (error) {
        if (!(error instanceof Postpone)) recordFailure(span, error);
        throw error;
      } finally {
        span.end();
      }
    });
  }
}

function recordFailure(span: Span, error: unknown): void {
  const code = error instanceof MortarMQError ? error.code : undefined;
  span.setAttribute("error.type", code ?? (isError(error) ? error.name : "_OTHER"));
  span.setStatus({ code: SpanStatusCode.ERROR });
  if (isError(error)) span.recordException(error);
}

function common(operationType: string, name: string, topic: string, url: string): Attributes {
  const { hostname, port, protocol } = new URL(url);
  return {
    "messaging.system": "mortarmq",
    "messaging.operation.type": operationType,
    "messaging.operation.name": name,
    "messaging.destination.name": topic,
    "server.address": hostname.replace(/[[\]]/g, ""),
    "server.port": Number(port) || (protocol === "https:" ? 443 : 80),
  };
}

function identity(id: string, partition: number, sequence: number): Attributes {
  return {
    "messaging.mortarmq.job.id": id,
    "messaging.destination.partition.id": String(partition),
    "messaging.message.id": `${partition}:${sequence}`,
  };
}

function batch({ length }: Carrier[]): Attributes {
  return length > 1 ? { "messaging.batch.message_count": length } : {};
}

function links(carriers: Carrier[]): Link[] {
  return carriers.flatMap(({ headers }) => {
    const creation = trace.getSpanContext(propagation.extract(ROOT_CONTEXT, headers));
    return creation ? [{ context: creation }] : [];
  });
}

/** A context that was copied from the handled message does not count. */
function hasOwnContext({ headers }: Carrier): boolean {
  return headers?.traceparent !== undefined && headers.traceparent !== inherited.getStore()?.traceparent;
}

function withContext(message: Carrier, injected: Record<string, string>): Carrier {
  return hasOwnContext(message) ? message : { ...message, headers: { ...message.headers, ...injected } };
}

function withActiveContext(message: Carrier): Carrier {
  const injected = {};
  propagation.inject(context.active(), injected);
  return withContext(message, injected);
}

shareClasses({ OpenTelemetry });
