/** The route `POST /v1/work`, which settles, renews and receives the jobs of many tasks. */

import { InvalidRequestError, OutcomeUnknownError, type MortarMQError } from "../errors.js";
import { Message } from "../message.js";
import { workerHeaders, type Nodes } from "../nodes.js";
import { errorOfResponse, isTransient, type Body, type Request } from "../request.js";
import type { Standby } from "../standby/index.js";
import { Pages } from "../standby/pages.js";
import { poll, type Received } from "../standby/protocol.js";
import { Job, type Jobs } from "./jobs.js";
import { HOLD_MS, monotonicMs, RELEASE, releaseWithoutBackoff, START_WAIT_MS, type JobFields } from "./protocol.js";

/** The outcome for one item or topic of a request. */
export interface Outcome extends Body {
  status: number;
  canceled?: true;
}

interface WorkBody {
  results: Outcome[];
  messages: JobFields[];
  errors: (Outcome & { topic: string })[];
  /** A setting of their group that the messages would defeat if they waited in the worker. */
  limit?: string;
}

export interface WorkResponse extends Omit<WorkBody, "messages"> {
  jobs: Job[];
  /** Whether an earlier attempt of the request may have taken effect. */
  isRepeat?: boolean;
}

export interface Receive {
  topics: string[];
  max: number;
  wait_ms: number;
  running: Record<string, number>;
  /** For each task, how many jobs may come beyond `max`. */
  ahead?: Record<string, number>;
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

  /** The first jobs whose settlements can share a request. Its span can name only one action. */
  fit(jobs: Job[]): Job[] {
    const action = jobs[0]?.settlement?.action;
    return fitIntoRequest(this.#isTraced ? jobs.filter((job) => job.settlement?.action === action) : jobs);
  }

  /** Like `renew`, it repeats nothing in an outage, because that would keep the jobs of other tasks waiting. */
  async settle(jobs: Job[], receive: Receive | undefined, signal: AbortSignal): Promise<WorkResponse> {
    const settle = jobs.map(({ fields, settlement, heldUntil }) => ({
      topic: fields.topic,
      receipt_handle: fields.receipt_handle,
      ...(heldUntil !== undefined && settlement?.action === "release" ? releaseWithoutBackoff(fields) : settlement),
    }));

    try {
      return await this.#send({ settle, receive }, { signal, isSingleAttempt: true, span: this.#spanOf(jobs) });
    } catch (error) {
      if (!(error instanceof InvalidRequestError)) throw error;
      const results: Outcome[] = [];
      // Only a request with nothing else shows that a settlement is invalid, or too large for a proxy.
      if (jobs.length === 1 && !receive) results.push({ status: error.status ?? 400, error: error.problem });
      else for (const job of jobs) results.push(...(await this.settle([job], undefined, signal)).results);
      return { results, jobs: [], errors: [] };
    }
  }

  async renew(jobs: Job[], timeoutMs: number, signal: AbortSignal): Promise<Outcome[]> {
    const settle = jobs.map(({ fields: { topic, receipt_handle, lease_ms } }) => {
      return { topic, receipt_handle, action: "extend", lease_ms };
    });
    return (await this.#send({ settle }, { signal, timeoutMs, isSingleAttempt: true })).results;
  }

  receive(receive: Receive, signal: AbortSignal): Promise<WorkResponse> {
    return this.#send({ receive }, { signal, waitMs: receive.wait_ms });
  }

  errorOf(outcome: Outcome): MortarMQError {
    return errorOfResponse(this.#nodes.current, outcome.status, { outcome: "refused", ...outcome }, "");
  }

  /** The runners of a task worker trace its settlements, because the command's dispatcher has no tracer. */
  get #isTraced(): boolean {
    return Boolean(this.#jobs.plain && this.#nodes.tracing);
  }

  #spanOf(jobs: Job[]): Request["span"] {
    if (!this.#isTraced) return undefined;
    const { fields, settlement = RELEASE } = jobs[0] as Job;
    return { action: settlement.action, group: fields.group, messages: jobs.map((job) => new Message(job.fields)) };
  }

  async #send(content: { settle?: object[]; receive?: Receive }, options: Partial<Request>): Promise<WorkResponse> {
    const { settle = [], receive } = content;
    const { plain } = this.#jobs;
    const terms = receive && { ...receive, lease_ms: plain?.leaseMs, payload_encoding: "base64" };
    const request: Request = {
      method: "POST",
      path: "/work",
      body: { group: plain?.group, on_dead: plain && false, settle, receive: terms },
      headers: this.#headers,
      // A task worker has reached the broker to declare its tasks.
      hasConnected: this.hasConnected || !plain,
      needsExactIds: plain?.isPlain,
      ...options,
    };

    try {
      const received = await this.#exchange(request, receive);
      const { body, shared, first, isRepeat, shareAck, heldUntil = monotonicMs() + HOLD_MS } = received;
      const { results, messages = [], errors = [], limit } = body as Partial<WorkBody>;
      if (results?.length !== settle.length) {
        throw new OutcomeUnknownError(`${this.#nodes.current} responded, but not as a broker does`);
      }

      this.hasConnected = true;
      this.isDown = false;
      const jobs = messages.flatMap((fields, index) => {
        const task = this.#jobs.tasks.get(fields.topic);
        return task ? new Job(fields, task, shared, first + index) : [];
      });
      const ahead = jobs.slice(receive?.max);
      for (const job of ahead) job.heldUntil = heldUntil;
      if (ahead.length > 0) for (const job of jobs) job.shareAck = shareAck;
      return { results, errors, jobs, limit, isRepeat };
    } catch (error) {
      this.isDown = isTransient(error);
      throw error;
    }
  }

  #exchange(request: Request, receive: Receive | undefined): Promise<Received> {
    if (!this.#standby || !receive) return poll(this.#nodes, request, this.#pages, () => performance.now());
    // The messages of a plain worker may wait for a blocked event loop, as they do when they are prefetched.
    return this.#standby.receive(request, receive.wait_ms > 0 && !this.#jobs.plain ? START_WAIT_MS : undefined);
  }
}

/** The first jobs whose settlements fit into one request. One that is too large for that goes alone. */
function fitIntoRequest(jobs: Job[]): Job[] {
  let bytes = 0;
  for (const [index, { settlement }] of jobs.entries()) {
    const isSmall = settlement?.result === undefined && !settlement?.until && !settlement?.reason;
    bytes += isSmall ? 0 : Buffer.byteLength(JSON.stringify(settlement));
    if (bytes > SETTLEMENTS_BYTES_MAX) return jobs.slice(0, Math.max(index, 1));
  }
  return jobs;
}

/** With the receipt handles and the topics of a receive, a body stays within the 1 MiB that proxies usually allow. */
const SETTLEMENTS_BYTES_MAX = 512 * 2 ** 10;

/** Whether a request can succeed later. Without a code, the error is that of a proxy, such as its limit on sizes. */
export function isOutageOfRoute(error: unknown): error is MortarMQError {
  return isTransient(error) || (error instanceof InvalidRequestError && !error.code);
}

/** Whether the same item or topic can succeed later. */
export function isTemporary({ status }: Outcome): boolean {
  return status === 429 || status >= 500;
}
