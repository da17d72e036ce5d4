// Decodes the properties that an AMQP publisher set, which a message keeps in its header `mortarmq-amqp`.

import { decode, fromBase64, hex } from "./bytes.js";
import { dateTime } from "./format.js";

/** @import { Header } from "#api" */

/** @typedef {{ properties: Map<string, string>, headers: [string, string][] }} AmqpProperties */

export const PROPERTIES_HEADER = "mortarmq-amqp";

/** In the order of their flags, from the highest bit down. */
const PROPERTIES = [
  "content_type",
  "content_encoding",
  "headers",
  "delivery_mode",
  "priority",
  "correlation_id",
  "reply_to",
  "expiration",
  "message_id",
  "timestamp",
  "type",
  "user_id",
  "app_id",
  "cluster_id",
];
/** The broker rejects tables that are nested deeper. */
const NESTING_MAX = 64;
/** The end of the year 9999. A larger timestamp is probably not in seconds. */
const SECONDS_MAX = 253_402_214_400n;

/**
 * Returns `undefined` if the message has no properties, or malformed ones: any producer can set the header.
 * @type {(message: { headers?: Header[] }) => AmqpProperties | undefined}
 */
export function amqpProperties({ headers = [] }) {
  const header = headers.find(({ name }) => name === PROPERTIES_HEADER);
  if (!header) return undefined;

  const bytes = header.value_encoding ? fromBase64(header.value) : new TextEncoder().encode(header.value);
  try {
    return readProperties(new ByteReader(bytes));
  } catch (error) {
    if (error instanceof RangeError) return undefined;
    throw error;
  }
}

/** @type {(reader: ByteReader) => AmqpProperties} */
function readProperties(reader) {
  /** @type {AmqpProperties} */
  const found = { properties: new Map(), headers: [] };
  const flags = reader.fixed(2).getUint16(0);

  for (const name of PROPERTIES.filter((_, index) => flags & (0x8000 >> index))) {
    if (name === "headers") found.headers = readTable(new ByteReader(reader.long()), 0);
    else found.properties.set(name, readProperty(reader, name));
  }
  if (!reader.isAtEnd) throw new RangeError("bytes follow the last property");
  return found;
}

/** @type {(reader: ByteReader, name: string) => string} */
function readProperty(reader, name) {
  if (name === "timestamp") return readTimestamp(reader);
  if (name !== "priority" && name !== "delivery_mode") return text(reader.short());

  const number = reader.fixed(1).getUint8(0);
  return name === "priority" ? String(number) : `${number} (${number === 2 ? "persistent" : "transient"})`;
}

/** @type {(reader: ByteReader, depth: number) => [string, string][]} */
function readTable(reader, depth) {
  /** @type {[string, string][]} */
  const entries = [];
  while (!reader.isAtEnd) entries.push([text(reader.short()), readValue(reader, depth)]);
  return entries;
}

/** The types of numbers, with RabbitMQ's codes. @type {Record<string, (reader: ByteReader) => number | bigint>} */
const NUMBERS = {
  b: (reader) => reader.fixed(1).getInt8(0),
  B: (reader) => reader.fixed(1).getUint8(0),
  s: (reader) => reader.fixed(2).getInt16(0),
  u: (reader) => reader.fixed(2).getUint16(0),
  I: (reader) => reader.fixed(4).getInt32(0),
  i: (reader) => reader.fixed(4).getUint32(0),
  l: (reader) => reader.fixed(8).getBigInt64(0),
  L: (reader) => reader.fixed(8).getBigInt64(0),
  f: (reader) => Number(reader.fixed(4).getFloat32(0).toPrecision(7)),
  d: (reader) => reader.fixed(8).getFloat64(0),
};

/** A value as text. Strings are quoted only inside an array or a table. @type {(reader: ByteReader, depth: number) => string} */
function readValue(reader, depth) {
  if (depth > NESTING_MAX) throw new RangeError("nested too deep");

  const code = String.fromCharCode(reader.fixed(1).getUint8(0));
  const readNumber = NUMBERS[code];
  if (readNumber) return String(readNumber(reader));

  switch (code) {
    case "V":
      return "null";
    case "t":
      return String(reader.fixed(1).getUint8(0) !== 0);
    case "D": {
      const decimal = reader.fixed(5);
      return String(decimal.getInt32(1) / 10 ** decimal.getUint8(0));
    }
    case "T":
      return readTimestamp(reader);
    case "S":
    case "x":
      return depth > 0 ? JSON.stringify(text(reader.long())) : text(reader.long());
    case "A": {
      const array = new ByteReader(reader.long());
      const values = [];
      while (!array.isAtEnd) values.push(readValue(array, depth + 1));
      return `[${values.join(", ")}]`;
    }
    case "F": {
      const entries = readTable(new ByteReader(reader.long()), depth + 1);
      return `{${entries.map(([name, value]) => `${JSON.stringify(name)}: ${value}`).join(", ")}}`;
    }
    default:
      throw new RangeError("unknown type");
  }
}

/** @type {(reader: ByteReader) => string} */
function readTimestamp(reader) {
  const seconds = reader.fixed(8).getBigUint64(0);
  return seconds > SECONDS_MAX ? String(seconds) : dateTime(Number(seconds) * 1000);
}

/** @type {(bytes: Uint8Array) => string} */
function text(bytes) {
  const decoded = decode(bytes, { isCut: false });
  return decoded.isValid ? decoded.text : `hex ${hex(bytes)}`;
}

/** Reads bytes from the front. Each method throws a `RangeError` if too few are left. */
class ByteReader {
  #rest;

  /** @param {Uint8Array} bytes */
  constructor(bytes) {
    this.#rest = bytes;
  }

  /** @returns {boolean} */
  get isAtEnd() {
    return this.#rest.length === 0;
  }

  /** @type {(length: number) => DataView} */
  fixed(length) {
    const { buffer, byteOffset } = this.#take(length);
    return new DataView(buffer, byteOffset, length);
  }

  /** Reads bytes with a length of one byte. @returns {Uint8Array} */
  short() {
    return this.#take(this.fixed(1).getUint8(0));
  }

  /** Reads bytes with a length of four bytes. @returns {Uint8Array} */
  long() {
    return this.#take(this.fixed(4).getUint32(0));
  }

  /** @type {(length: number) => Uint8Array} */
  #take(length) {
    if (length > this.#rest.length) throw new RangeError("truncated");

    const taken = this.#rest.subarray(0, length);
    this.#rest = this.#rest.subarray(length);
    return taken;
  }
}
