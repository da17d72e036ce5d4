/**
 * One HTTP exchange. It uses the connections of `fetch`, and so any dispatcher that the application has set for a proxy
 * or for TLS. But it skips the streams of `fetch`, which take longer than the broker takes to store a message.
 */

import { types } from "node:util";

import { Timeout } from "./timeout.js";

export interface HttpRequest {
  method: string;
  headers: Record<string, string>;
  body: string | undefined;
}

export interface HttpResponse {
  status: number;
  /** Looks up a header by its name in lower case. */
  header: (name: string) => string | undefined;
  text: string;
}

/** The part of undici's dispatcher API that its symbol below stands for. */
interface Dispatcher {
  dispatch(
    request: HttpRequest & { origin: string; path: string },
    handler: {
      onConnect(abort: (reason: Error) => void): void;
      onHeaders(status: number, namesAndValues: Buffer[]): boolean;
      onData(chunk: Buffer): boolean;
      onComplete(): void;
      onError(error: Error): void;
    },
  ): boolean;
}

/** A running exchange. `abort` makes it reject at once. */
interface Exchange {
  response: Promise<HttpResponse>;
  abort: (reason: Error) => void;
}

/** Rejects if there is no complete response within `limitMs`, or before `signal` aborts. It follows no redirect. */
export async function exchange(
  url: string,
  request: HttpRequest,
  limitMs: number,
  signal: AbortSignal | undefined,
): Promise<HttpResponse> {
  const dispatcher = findDispatcher();
  const { response, abort } = dispatcher ? dispatch(dispatcher, url, request) : startFetch(url, request);

  // `AbortSignal.any` would leak memory for as long as the worker's signal lives.
  const giveUp = (): void => {
    abort(new Error("timed out"));
  };
  const timeout = new Timeout(limitMs, giveUp);
  signal?.addEventListener("abort", giveUp);
  try {
    return await response;
  } finally {
    timeout.clear();
    signal?.removeEventListener("abort", giveUp);
  }
}

/** The dispatcher or the function that sends requests. It changes when the application installs its own. */
export function transportInUse(): unknown {
  return findDispatcher() ?? fetch;
}

/** There is none on other runtimes, or if the application has replaced `fetch`, as tests and some frameworks do. */
function findDispatcher(): Dispatcher | undefined {
  if (fetch !== BUILT_IN_FETCH) return undefined;

  // Node.js creates the dispatcher when it loads any class of `fetch`.
  if (!(GLOBAL_DISPATCHER in globalThis)) new Headers();
  return Reflect.get(globalThis, GLOBAL_DISPATCHER) as Dispatcher | undefined;
}

/** Whether a function is plain, and has the name and the arity of the standard `fetch`. Mocks and wrappers differ in one of those. */
function isPlainFetch(candidate: unknown): boolean {
  if (typeof candidate !== "function" || types.isProxy(candidate)) return false;
  const hasOnlyPlainKeys = Reflect.ownKeys(candidate).map(String).join() === "length,name,prototype";
  return hasOnlyPlainKeys && candidate.name === "fetch" && candidate.length === 1;
}

function dispatch(dispatcher: Dispatcher, url: string, request: HttpRequest): Exchange {
  const pathAt = url.indexOf("/", url.indexOf("//") + 2);
  let abortRequest: ((reason: Error) => void) | undefined;
  let abortReason: Error | undefined;
  let fail: (reason: Error) => void;

  const response = new Promise<HttpResponse>((resolve, reject) => {
    const chunks: Buffer[] = [];
    let status = 0;
    let headers: Buffer[] = [];
    fail = reject;

    dispatcher.dispatch(
      { origin: url.slice(0, pathAt), path: url.slice(pathAt), ...request },
      {
        onConnect(abort) {
          abortRequest = abort;
          if (abortReason) abort(abortReason);
        },
        onHeaders(code, namesAndValues) {
          status = code;
          headers = namesAndValues;
          return true;
        },
        onData: (chunk) => chunks.push(chunk) > 0,
        onComplete() {
          resolve({ status, header: (name) => findHeader(headers, name), text: Buffer.concat(chunks).toString() });
        },
        onError: reject,
      },
    );
  });

  const abort = (reason: Error): void => {
    abortReason = reason;
    fail(reason);
    abortRequest?.(reason);
  };
  return { response, abort };
}

function findHeader(namesAndValues: Buffer[], name: string): string | undefined {
  const index = namesAndValues.findIndex((text, at) => at % 2 === 0 && text.toString().toLowerCase() === name);
  return index < 0 ? undefined : namesAndValues[index + 1]?.toString();
}

function startFetch(url: string, request: HttpRequest): Exchange {
  const controller = new AbortController();
  const read = async (): Promise<HttpResponse> => {
    // Next.js replaces `fetch` with one that caches by default.
    const options = { ...request, cache: "no-store", redirect: "manual", signal: controller.signal } as const;
    const response = await fetch(url, options);
    return {
      status: response.status,
      header: (name) => response.headers.get(name) ?? undefined,
      text: await response.text(),
    };
  };
  return { response: read(), abort: controller.abort.bind(controller) };
}

/** Every copy of undici in a process shares its global dispatcher through this symbol. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.1");

/** The `fetch` of Node.js, unless a framework has replaced it before this module was loaded. */
const BUILT_IN_FETCH = isPlainFetch(globalThis.fetch) ? globalThis.fetch : undefined;
