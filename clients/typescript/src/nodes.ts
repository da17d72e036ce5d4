/** The addresses of the nodes, and the credentials for them. */

import { hostname } from "node:os";

import { checkNames } from "./checks.js";
import { exchange, type HttpRequest, type HttpResponse } from "./http.js";
import type { Delivery } from "./message.js";
import type { Request } from "./request.js";

/** Records spans. `mortarmq/otel` has the implementation, and only the client calls it. */
export interface Tracing {
  process<T>(message: Delivery, url: string, run: () => Promise<T>): Promise<T>;
  request<T>(request: Request, url: string, send: (request: Request) => Promise<T>): Promise<T>;
}

export interface ClientOptions {
  /**
   * The HTTP listeners of the nodes, as an array or separated by commas. A request that fails moves on to the next.
   * Defaults to `MORTARMQ_URL`, and then to `http://127.0.0.1:7191`.
   */
  urls?: string | readonly string[];
  /** An access token. Defaults to `MORTARMQ_TOKEN`. */
  token?: string;
  /** A user's login, in place of a token. */
  auth?: { username: string; password: string };
  /** The time for which a request is retried; 20 s by default. A node has a third of it to respond. */
  timeoutMs?: number;
  /** `new OpenTelemetry()` from `mortarmq/otel` records spans for this client and its workers. */
  tracing?: Tracing;
}

export const CLIENT_OPTIONS = ["urls", "token", "auth", "timeoutMs", "tracing"] as const;

/** The configuration of a client, and the node that it currently uses. */
export class Nodes {
  readonly urls: readonly string[];
  readonly headers: Record<string, string>;
  readonly timeoutMs: number;
  /** Whether the broker is on this host and needs no credentials, as that of one developer. */
  readonly isPrivate: boolean;
  current: string;
  /** If it is set, every request fails with this text before it is sent. */
  refusal?: string;
  /** Private, so that it is not copied to the standby thread. */
  readonly #tracing: Tracing | undefined;

  constructor(options: ClientOptions) {
    checkNames(options, CLIENT_OPTIONS);
    if (options.tracing && typeof options.tracing.process !== "function") {
      throw new TypeError("tracing must be `new OpenTelemetry()` from mortarmq/otel");
    }
    this.#tracing = options.tracing;

    const { urls = process.env.MORTARMQ_URL || DEFAULT_URL, timeoutMs = 20_000 } = options;
    const listed = (typeof urls === "string" ? urls.split(",") : urls).map((url) => url.trim());
    this.urls = [...new Set(listed.filter(Boolean).map(baseUrl))];
    if (this.urls[0] === undefined) throw new TypeError("urls is empty: pass the URL of at least one node");
    if (!(timeoutMs > 0)) throw new RangeError(`timeoutMs must be a positive number, not ${timeoutMs}`);
    this.current = this.urls[0];
    this.timeoutMs = timeoutMs;
    // The broker takes `x-narad-client` as proof that no web page sent the request.
    this.headers = {
      "x-narad-client": "mortarmq-js",
      "user-agent": "node",
      "content-type": "application/json",
      ...authorization(options),
    };
    this.refusal = refusalOfPlainHttp(this.urls);
    this.isPrivate = !this.headers.authorization && this.urls.every((url) => THIS_HOST.test(new URL(url).hostname));
  }

  get tracing(): Tracing | undefined {
    return this.#tracing;
  }

  /** Sends one HTTP request to a node. */
  exchange(url: string, request: HttpRequest, limitMs: number, signal?: AbortSignal): Promise<HttpResponse> {
    return exchange(url, request, limitMs, signal);
  }

  /** Moves to the next node, unless a concurrent request has done so. */
  failOver(failed: string): void {
    if (this.current === failed) this.current = this.urls[(this.urls.indexOf(failed) + 1) % this.urls.length] ?? failed;
  }
}

const THIS_HOST = /^((.+\.)?localhost|127\.[\d.]+|0\.0\.0\.0|\[::1?\])$/;

export const DEFAULT_URL = "http://127.0.0.1:7191";
/** The variable that has the URLs of the test brokers, newest last. Child processes inherit it. */
export const TEST_BROKERS = "MORTARMQ_TEST_BROKERS";

/** Names a worker to the broker, which shows it to the operator. */
export function workerHeaders(): Record<string, string> {
  return { "x-narad-client": `mortarmq-js ${encodeURIComponent(hostname()).slice(0, 96)}:${process.pid}` };
}

/** Only requests fail, because an app is created at import, before a test starts the broker that replaces these. */
function refusalOfPlainHttp(urls: readonly string[]): string | undefined {
  if (!process.env.MORTARMQ_TLS_CA) return undefined;
  const testBrokers = process.env[TEST_BROKERS]?.split(",") ?? [];
  const plain = urls.find((url) => url.startsWith("http:") && !testBrokers.includes(url));
  if (!plain) return undefined;

  const problem = `MORTARMQ_TLS_CA is set, but ${plain} would send everything without encryption`;
  return `${problem}; write ${plain.replace("http", "https")}, or unset the variable`;
}

function baseUrl(text: string): string {
  if (text.includes("@")) throw new TypeError("a URL must not contain credentials: pass `token` or `auth`");
  if (!/^https?:\/\/[^?#]+$/i.test(text) || !URL.canParse(text)) {
    throw new TypeError(`${JSON.stringify(text)} is not the URL of a node, such as http://127.0.0.1:7191`);
  }
  return new URL(text).href.replace(/\/+$/, "");
}

function authorization({ token, auth }: ClientOptions): Record<string, string> {
  if (auth) {
    checkNames(auth, ["username", "password"], "auth");
    if (token !== undefined) throw new TypeError("pass `token` or `auth`, not both");
    return { authorization: `Basic ${Buffer.from(`${auth.username}:${auth.password}`).toString("base64")}` };
  }
  // A token that is read from a file often ends in a line break.
  token = (token ?? process.env.MORTARMQ_TOKEN ?? "").trim();
  if (!/^[ -~]*$/.test(token)) throw new TypeError("the token has a character that is not printable ASCII");
  return token ? { authorization: `Bearer ${token}` } : {};
}
