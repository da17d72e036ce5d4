/** Messages, and their JSON form in the HTTP API. */

import { AsyncLocalStorage } from "node:async_hooks";
import { types } from "node:util";

import { checkJson, checkNames, checkNoOptions, checkNoTimestamp, parseExactly, warn } from "./checks.js";
import { Postpone } from "./errors.js";
import { shared, shareClasses } from "./copies.js";
import { readTags, TAGS_HEADER } from "./tags.js";

export interface PublishOptions {
  /** Messages with the same key are handled in order. */
  key?: string;
  /** Inside a handler, `traceparent` and `tracestate` default to those of its message. */
  headers?: Record<string, string> | Headers;
  /** The time until the message is delivered. */
  delayMs?: number;
  /** The time after which it is dropped if it has not been delivered. It includes the delay. */
  ttlMs?: number;
  /** Higher ones are delivered first; 0 by default. The topic needs a `max_priority`, which caps it. */
  priority?: number;
  /** A repeat of this key stores nothing, by default for 5 minutes. Defaults to a random one. */
  idempotencyKey?: string;
}

/** A message of a batch. */
export interface Outgoing extends PublishOptions {
  /** Bytes are stored as they are, a string as UTF-8, and anything else as JSON. */
  value: unknown;
}

/** Return this from a handler to store messages and ack the handled one in one commit. */
export class Publish {
  readonly topic: string;
  /** As for `Client.publishBatch`. If there are none, the handled message is only acked. */
  readonly messages: readonly Outgoing[];

  constructor(topic: string, messages: readonly Outgoing[]) {
    checkNoOptions(arguments[2]);
    this.topic = topic;
    this.messages = messages;
  }
}

/** The location of a stored message. */
export interface Published {
  /** Names the job in any call. */
  readonly id: string;
  readonly topic: string;
  partition: number;
  sequence: number;
  /** Whether an earlier request had stored it, possibly an earlier attempt of the same call. */
  deduplicated: boolean;
}

/** A message in a response with Base64 payloads. */
export interface MessageFields {
  id: string;
  topic: string;
  partition: number;
  sequence: number;
  timestamp: number;
  payload: string;
  /** Ids are strings if a number might round them. */
  producer_id?: number | string;
  producer_seq?: number | string;
  priority?: number;
  key?: string;
  key_encoding?: string;
  headers?: { name: string; name_encoding?: string; value: string; value_encoding?: string }[];
}

export interface DeliveryFields extends MessageFields {
  group: string;
  attempt: number;
  cause: string;
  receipt_handle: string;
  delivery_id: number | string;
}

export interface LeaseFields extends DeliveryFields {
  lease_ms: number;
}

/** A stored message. A key or header that is not UTF-8 is decoded as Latin-1. */
export class Message {
  /** Names the job in any call. */
  readonly id: string;
  readonly topic: string;
  readonly partition: number;
  readonly sequence: number;
  /** When it was stored, in seconds since 1970. */
  readonly timestamp: number;
  readonly key: string | undefined;
  readonly headers: Readonly<Record<string, string>>;
  readonly value: Uint8Array;
  readonly priority: number;
  // Ids have getters, because a bigint property would make `JSON.stringify(message)` throw.
  readonly #producerId: number | string;
  readonly #producerSeq: number | string;

  constructor(fields: MessageFields) {
    this.id = fields.id;
    this.topic = fields.topic;
    this.partition = fields.partition;
    this.sequence = fields.sequence;
    this.timestamp = fields.timestamp;
    this.key = fields.key && decodeText(fields.key, fields.key_encoding);
    this.headers = fields.headers
      ? Object.fromEntries(
          fields.headers.map((it) => [decodeText(it.name, it.name_encoding), decodeText(it.value, it.value_encoding)]),
        )
      : {};
    this.value = Buffer.from(fields.payload, "base64");
    this.priority = fields.priority ?? 0;
    this.#producerId = fields.producer_id ?? 0;
    this.#producerSeq = fields.producer_seq ?? 0;
  }

  /** With `producerSeq`, it identifies the publish. Both are 0 if that had no producer id, as from this client. */
  get producerId(): bigint {
    return BigInt(this.#producerId);
  }

  get producerSeq(): bigint {
    return BigInt(this.#producerSeq);
  }

  /** The value, decoded as UTF-8. Throws if it is not. */
  text(): string {
    return utf8.decode(this.value);
  }

  /** The value, parsed as JSON. The type is not checked. Throws for an integer that would be rounded. */
  // eslint-disable-next-line @typescript-eslint/no-unnecessary-type-parameters -- It saves every handler a cast.
  json<T = unknown>(): T {
    return parseExactly(this.text()) as T;
  }

  /** The W3C trace context that it was published with. */
  get traceparent(): string | undefined {
    return this.headers.traceparent;
  }

  /** The tags of its job. A malformed header has none. */
  get tags(): string[] {
    return readTags(this.headers[TAGS_HEADER]);
  }
}

/** A message that is leased to a handler. */
export class Delivery extends Message {
  readonly group: string;
  readonly attempt: number;
  /** Why it was delivered, such as `first`, `nacked` or `lease_expired`. Any delivery can be a duplicate. */
  readonly cause: string;
  /** Names its lease, for `Client.ackAndPublish`. */
  readonly receiptHandle: string;
  readonly #deliveryId: number | string;
  readonly #lease: { readonly signal: AbortSignal };

  constructor(fields: DeliveryFields, lease: { readonly signal: AbortSignal }) {
    super(fields);
    this.group = fields.group;
    this.attempt = fields.attempt;
    this.cause = fields.cause;
    this.receiptHandle = fields.receipt_handle;
    this.#deliveryId = fields.delivery_id;
    this.#lease = lease;
  }

  /** Identifies this delivery in a trace. A redelivery has another one. */
  get deliveryId(): bigint {
    return BigInt(this.#deliveryId);
  }

  /** Aborts when the handler must stop. The message is then not acked, even if the handler returns. */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  /** Ends the handler by throwing `Postpone`. The message is not acked even if the handler catches that. */
  postpone(delayMs: number): never {
    const postponement = new Postpone({ delayMs });
    postponements.set(this, postponement);
    throw postponement;
  }
}

/** A broad `catch` in a handler must not turn `Delivery.postpone` into an ack. */
export function checkNotPostponed(message: Delivery): void {
  const postponement = postponements.get(message);
  if (postponement) throw postponement;
}

/** A message that failed. */
export interface DeadLetter {
  /** The id of the job that failed, for `retry`, if the broker knows it. */
  readonly jobId?: string;
  /** Its copy in the dead-letter topic. A redrive selects it by this partition and sequence. */
  message: Message;
  /** The group in which it failed. */
  group: string;
  partition: number;
  /** The sequence of the original, for a trace. */
  sequence: number;
  /** `nacked`, `lease_expired`, `consumer_lost`, `rejected`, `ttl` or `overflow`. */
  reason: string;
  error: string;
  attempts: number;
}

/** The message whose handler is running, if it has a trace context, which publishes copy, or a `message-id`. */
export const inherited = shared("inherited", () => new AsyncLocalStorage<Message | undefined>());

/** Runs a handler. Each storage slows down every promise of the process, so `inherited` stays off until it is needed. */
export function inheritFrom<T>(message: Message, run: () => T): T {
  return inherited.run((message.traceparent ?? message.headers["message-id"]) === undefined ? undefined : message, run);
}

export const PUBLISH_OPTIONS = ["key", "headers", "delayMs", "ttlMs", "priority", "idempotencyKey"] as const;
const MESSAGE_FIELDS = ["value", ...PUBLISH_OPTIONS] as const;

interface Encoded extends Record<string, unknown> {
  headers?: object;
}

/** Marks a message whose `delayMs` was computed from a date, and so is no timestamp however long it is. */
export const HAS_DATE = Symbol.for("mortarmq.hasDate");

/** The message as an element of a batch produce. */
export function encode(message: Outgoing): Encoded {
  const { value, key, delayMs, ttlMs, priority, idempotencyKey } = message;
  if (value === undefined || typeof value === "function" || types.isPromise(value)) {
    throw new TypeError("a message needs a value: bytes, a string, or anything that JSON can represent");
  }
  checkNames(message, MESSAGE_FIELDS, "a message");
  checkIdempotencyKey(idempotencyKey);
  if (!(HAS_DATE in message)) checkNoTimestamp("delayMs", delayMs);
  checkNoTimestamp("ttlMs", ttlMs);
  const headers = message.headers instanceof Headers ? Object.fromEntries(message.headers) : message.headers;
  checkJson(headers, "headers");
  const bytes = bytesOf(value);
  const parent = inherited.getStore();
  return {
    payload: bytes ? bytes.toString("base64") : value,
    payload_encoding: bytes && "base64",
    key,
    headers: parent?.traceparent && !headers?.traceparent ? { ...traceContext(parent), ...headers } : headers,
    delay_ms: delayMs === undefined ? undefined : wholeMs("delayMs", delayMs),
    ttl_ms: ttlMs === undefined ? undefined : wholeMs("ttlMs", ttlMs),
    priority,
    idempotency_key: idempotencyKey,
  };
}

export function encodeBatch(messages: readonly Outgoing[]): object[] {
  if (!Array.isArray(messages)) throw new TypeError("messages must be an array, such as `[{ value }]`");

  const encoded = messages.map(encode);
  messages.forEach(checkTtl);
  const warning = encoded.map(warningFor).find(Boolean);
  if (warning) warn(warning);
  return encoded;
}

export function checkIdempotencyKey(key: unknown): void {
  if (typeof (key ?? "") !== "string") throw new TypeError(`idempotencyKey must be a string, not ${typeof key}`);
}

/** Rounds up, because 0 often means "no limit". JSON would turn `NaN` into `null`, which means "not set". */
export function wholeMs(name: string, ms: number): number {
  if (!Number.isFinite(ms)) throw new RangeError(`${name} must be a finite number, not ${ms}`);
  return Math.ceil(ms);
}

/** Applies to a topic. In an exchange, the TTL starts after the delay. */
function checkTtl({ delayMs = 0, ttlMs = 0 }: Outgoing): void {
  if (ttlMs > 0 && ttlMs <= delayMs) {
    const problem = "the message would be dropped before it is due, because its ttlMs counts from the publish";
    throw new RangeError(`${problem}; add the delay to it, as in \`ttlMs: ${delayMs + ttlMs}\``);
  }
}

/** Describes a valid message that its sender is unlikely to have meant. */
function warningFor({ headers }: Encoded): string | undefined {
  const name = headers && Object.keys(headers).find((name) => /^mortar-(delay|ttl)/i.test(name));
  return name && `the message header ${JSON.stringify(name)} is only stored; use the option delayMs or ttlMs`;
}

function traceContext({ headers: { traceparent, tracestate } }: Message): object {
  return { traceparent, tracestate };
}

function bytesOf(value: unknown): Buffer | undefined {
  if (typeof value === "string") return Buffer.from(value);
  if (ArrayBuffer.isView(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  return types.isArrayBuffer(value) ? Buffer.from(value) : undefined;
}

function decodeText(text: string, encoding: string | undefined): string {
  return encoding ? Buffer.from(text, "base64").toString("latin1") : text;
}

const postponements = shared("postponements", () => new WeakMap<Delivery, Postpone>());
const utf8 = new TextDecoder("utf-8", { fatal: true });

shareClasses({ Publish, Message, Delivery });
