/** The route `POST /v1/work`, which settles, renews and receives the jobs of many tasks. */

import { InvalidRequestError, OutcomeUnknownError, RefusedError, type MortarMQError } from "../errors.js";
import { workerHeaders, type Nodes } from "../nodes.js";
import { errorOfResponse, isTransient, send, type Body, type Request } from "../request.js";
import type { Standby } from "../standby/index.js";
import { Pages } from "../standby/pages.js";
import { poll, type Received } from "../standby/protocol.js";
import { GROUP } from "../tasks/options.js";
import { Job, type Jobs } from "./jobs.js";
import { START_WAIT_MS, type JobFields } from "./protocol.js";

/** The outcome for one item or topic of a request. */
export interface Outcome extends Body {
  status: number;
  canceled?: true;
}

interface WorkBody {
  results: Outcome[];
  messages: JobFields[];
  errors: (Outcome & { topic: string })[];
}

export interface WorkResponse extends Omit<WorkBody, "messages"> {
  jobs: Job[];
}

export interface Receive {
  topics: string[];
  max: number;
  wait_ms: number;
  running: Record<string, number>;
}

export class WorkRoute {
  /** Whether the broker has ever answered. */
  hasConnected = false;
  /** Whether the last request has failed for lack of a broker. */
  isDown = false;
  readonly #nodes: Nodes;
  readonly #jobs: Jobs;
  readonly #standby: Standby | undefined;
  /** Has the deadlines of the leases if there is no standby. */
  readonly #pages = new Pages([], () => undefined);
  readonly #headers = workerHeaders();

  constructor(nodes: Nodes, jobs: Jobs, standby: Standby | undefined) {
    this.#nodes = nodes;
    this.#jobs = jobs;
    this.#standby = standby;
  }

  /** Like `renew`, it makes one attempt, because a repeat would keep the jobs of other tasks waiting. */
  settle(jobs: Job[], receive: Receive | undefined, signal: AbortSignal): Promise<WorkResponse> {
    const settle = jobs.map(({ fields, settlement }) => ({
      topic: fields.topic,
      receipt_handle: fields.receipt_handle,
      ...settlement,
    }));
    return this.#send({ settle, receive }, { signal, isSingleAttempt: true });
  }

  async renew(jobs: Job[], timeoutMs: number, signal: AbortSignal): Promise<Outcome[]> {
    const settle = jobs.map(({ fields: { topic, receipt_handle, lease_ms } }) => {
      return { topic, receipt_handle, action: "extend", lease_ms };
    });
    return (await this.#send({ settle }, { signal, timeoutMs, isSingleAttempt: true })).results;
  }

  /** The first call fails if the broker is too old for this route. */
  async receive(receive: Receive, signal: AbortSignal): Promise<WorkResponse> {
    const options = { signal, waitMs: receive.wait_ms };
    if (this.hasConnected) return this.#send({ receive }, options);

    return firstRequest(this.#nodes, signal, () =>
      this.#send({ receive }, { ...options, finalCode: UPGRADE_REQUIRED }),
    );
  }

  errorOf(outcome: Outcome): MortarMQError {
    return errorOfResponse(this.#nodes.current, outcome.status, { outcome: "refused", ...outcome }, "");
  }

  async #send(content: { settle?: object[]; receive?: Receive }, options: Partial<Request>): Promise<WorkResponse> {
    const { settle = [], receive } = content;
    const request: Request = {
      method: "POST",
      path: "/work",
      body: { group: GROUP, settle, receive: receive && { ...receive, payload_encoding: "base64" } },
      headers: this.#headers,
      hasConnected: this.hasConnected,
      ...options,
    };

    try {
      const { body, shared, first } = await this.#exchange(request, receive);
      const { results, messages = [], errors = [] } = body as Partial<WorkBody>;
      if (results?.length !== settle.length) {
        throw new OutcomeUnknownError(`${this.#nodes.current} responded, but not as a broker does`);
      }

      this.hasConnected = true;
      this.isDown = false;
      const jobs = messages.flatMap((fields, index) => {
        const task = this.#jobs.tasks.get(fields.topic);
        return task ? new Job(fields, task, shared, first + index) : [];
      });
      return { results, errors, jobs };
    } catch (error) {
      this.isDown = isTransient(error);
      throw error;
    }
  }

  #exchange(request: Request, receive: Receive | undefined): Promise<Received> {
    if (!this.#standby || !receive) return poll(this.#nodes, request, this.#pages, () => performance.now());
    return this.#standby.receive(request, receive.wait_ms > 0 ? START_WAIT_MS : undefined);
  }
}

/** The first jobs whose settlements fit into one request. A result, or the ids of a wait, can have 64 KiB. */
export function fitIntoRequest(jobs: Job[]): Job[] {
  let bytes = 0;
  for (const [index, { settlement }] of jobs.entries()) {
    const isSmall = settlement?.result === undefined && !settlement?.until && !settlement?.reason;
    bytes += isSmall ? 0 : Buffer.byteLength(JSON.stringify(settlement));
    if (bytes > SETTLEMENTS_BYTES_MAX) return jobs.slice(0, index);
  }
  return jobs;
}

/** With the receipt handles and the topics of a receive, a body stays within the 1 MiB that proxies usually allow. */
const SETTLEMENTS_BYTES_MAX = 512 * 2 ** 10;

/** Sends a request to a route of task workers, and fails with a remedy if the broker is too old to have it. */
export async function firstRequest<T>(nodes: Nodes, signal: AbortSignal, request: () => Promise<T>): Promise<T> {
  for (let misses = 0; ; misses++) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      const { code, status } = error;
      if (code === UPGRADE_REQUIRED || (!code && status === 404 && misses > 0)) throw upgradeError(error);
      if (code || misses > 0 || isTransient(error)) throw error;
    }
    // An old broker sends the same 404 as a proxy without a backend, so this waits until a broker responds.
    await send(nodes, { method: "GET", path: "/topics", hasConnected: true, signal });
  }
}

export const UPGRADE_REQUIRED = "UPGRADE_REQUIRED";

/** Whether a request can succeed later. Without a code, the error is that of a proxy, such as its limit on sizes. */
export function isOutageOfRoute(error: unknown): error is MortarMQError {
  return isTransient(error) || (error instanceof InvalidRequestError && !error.code);
}

/** Whether the same item or topic can succeed later. */
export function isTemporary({ status }: Outcome): boolean {
  return status === 429 || status >= 500;
}

function upgradeError({ code, status }: MortarMQError): RefusedError {
  const remedy = "Upgrade the nodes before the workers.";
  return new RefusedError("task workers need MortarMQ 0.5.0 on every node", { code, status, remedy });
}
