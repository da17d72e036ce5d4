/**
 * One HTTP exchange, with the global `fetch`. Calling its dispatcher directly would take half the CPU time. But tests,
 * tracers and Next.js replace `fetch`, also before this module loads, and Node.js has no API that tells if they have.
 */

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

/** Rejects if there is no complete response within `limitMs`, or before `signal` aborts. It follows no redirect. */
export async function exchange(
  url: string,
  request: HttpRequest,
  limitMs: number,
  signal: AbortSignal | undefined,
): Promise<HttpResponse> {
  // `AbortSignal.any` would leak memory for as long as the worker's signal lives.
  const controller = new AbortController();
  const giveUp = (): void => {
    controller.abort(new Error("timed out"));
  };
  const timeout = new Timeout(limitMs, giveUp);
  signal?.addEventListener("abort", giveUp);

  try {
    // Next.js replaces `fetch` with one that caches by default.
    const options = { ...request, cache: "no-store", redirect: "manual", signal: controller.signal } as const;
    const response = await fetch(url, options);
    return {
      status: response.status,
      header: (name) => response.headers.get(name) ?? undefined,
      text: await response.text(),
    };
  } finally {
    timeout.clear();
    signal?.removeEventListener("abort", giveUp);
  }
}

/** The global `fetch` and its dispatchers. One of them changes when the application installs its own. */
export function transportInUse(): unknown[] {
  // Node.js creates the dispatchers when it loads any class of `fetch`.
  new Headers();
  return [fetch, ...GLOBAL_DISPATCHERS.map((name): unknown => Reflect.get(globalThis, Symbol.for(name)))];
}

/** The copies of undici in a process share their dispatcher through these symbols. The second is that of undici 8. */
const GLOBAL_DISPATCHERS = ["undici.globalDispatcher.1", "undici.globalDispatcher.2"];
