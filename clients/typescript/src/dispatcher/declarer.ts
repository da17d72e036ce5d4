/**
 * The route `POST /v1/declarations`, which tells the broker what a worker's code declares, and that the worker is alive.
 * The broker compares and applies the settings and schedules, and words the lines for the log.
 */

import { randomUUID } from "node:crypto";

import { ConflictError, ForbiddenError, InvalidRequestError, MortarMQError } from "../errors.js";
import { workerHeaders, type Nodes } from "../nodes.js";
import { outageLogOf } from "../outage.js";
import { errorOfResponse, send, type Request } from "../request.js";
import type { Standby } from "../standby/index.js";
import { Timeout } from "../timeout.js";
import { Conditions } from "./conditions.js";
import type { Log } from "./log.js";
import { isOutageOfRoute, isTemporary, type Outcome } from "./route.js";

/** What the code of a worker declares, under the broker's names. */
export interface Declaration {
  app?: string;
  /** Tells this program from others with the same app name, or without one. */
  origin?: string;
  tasks: TaskDeclaration[];
  /** The tasks that are in the code, but that this worker does not serve. */
  other_tasks: string[];
  create_topics: true;
  skip_schedules?: true;
  /** The number of jobs that the worker can run at once. */
  slots?: number;
}

export interface TaskDeclaration {
  topic: string;
  /** Tells two apps without a name apart. */
  source: string;
  settings: object;
  max_priority?: number;
  terms: object;
  schedule?: object;
  on_dead?: true;
}

interface Response {
  interval_ms: number;
  notices?: { topic: string; level: keyof typeof LEVELS; text: string; lacks_limit?: true }[];
  errors?: Refusal[];
}

type Refusal = Outcome & { topic: string };

export interface DeclarerOptions {
  log: Log;
  /** Declares while jobs block the event loop. */
  standby: Standby | undefined;
}

export class Declarer {
  /** The tasks that get no jobs, because the broker may not know their limits, or their `onDead`. */
  readonly undeclared: Set<string>;
  readonly #withLimits: Set<string>;
  /** The tasks whose limits this worker may not apply. No later response says whether someone else has. */
  readonly #forbidden = new Set<string>();
  readonly #nodes: Nodes;
  readonly #declaration: Declaration;
  readonly #options: DeclarerOptions;
  readonly #worker = randomUUID();
  readonly #conditions = new Conditions();
  readonly #running = new AbortController();
  /** It stays `start` until the broker has taken every task. */
  #phase: "start" | "run" = "start";
  #intervalMs = RETRY_MS;
  #mustRepeat = false;
  #isStopping = false;
  /** The problems of the last response, so that each is logged once. */
  #logged = new Set<string>();
  #isFailureLogged = false;

  constructor(nodes: Nodes, declaration: Declaration, options: DeclarerOptions) {
    this.#nodes = nodes;
    this.#declaration = declaration;
    this.#options = options;
    this.#withLimits = new Set(declaration.tasks.filter(hasLimits).map(({ topic }) => topic));
    const withOnDead = declaration.tasks.filter((task) => task.on_dead).map(({ topic }) => topic);
    this.undeclared = new Set([...this.#withLimits, ...withOnDead]);
  }

  /** Declares until `stop`, and calls `onStarted` when jobs may be taken. Rejects if the broker refuses the start. */
  async run(onStarted: () => void): Promise<void> {
    try {
      await this.#declare();
      onStarted();
      while (await this.#untilDue()) await this.#declare();
    } catch (error) {
      if (!this.#running.signal.aborted) throw error;
    } finally {
      await this.#sendStop();
    }
  }

  /** Declares again within a second, which creates a topic that was deleted. */
  repeat(topic: string): void {
    if (this.#declaration.tasks.some((task) => task.topic === topic && task.on_dead)) this.undeclared.add(topic);
    this.#mustRepeat = true;
    this.#conditions.check();
  }

  /** A request in flight may end first, because it would revive the worker if it reached the broker after the stop. */
  stop(): void {
    this.#isStopping = true;
    this.#conditions.check();
    this.#updateStandby();
    new Timeout(STOP_MS / 2, this.#running.abort.bind(this.#running)).unref();
  }

  /** Returns false if the worker is stopping instead. */
  async #untilDue(): Promise<boolean> {
    await this.#conditions.until(() => this.#isStopping || this.#mustRepeat, this.#intervalMs);
    if (this.#mustRepeat) await this.#conditions.until(() => this.#isStopping, RETRY_MS);
    return !this.#isStopping;
  }

  async #declare(): Promise<void> {
    this.#mustRepeat = false;
    // The response says nothing of a topic that is deleted meanwhile.
    const sent = [...this.undeclared];
    let response: Response;
    try {
      response = await this.#send();
    } catch (error) {
      if (!(error instanceof MortarMQError) || (this.#phase === "start" && !mayPass(error))) throw error;
      this.#handleFailure(error);
      return;
    }

    const { interval_ms, errors = [] } = response;
    const invalid = this.#phase === "start" && errors.find(({ status }) => INVALID_STATUSES.includes(status));
    if (invalid) throw this.#errorOf(invalid);
    this.#logResponse(response);
    this.#noteForbidden(response);

    const pending = errors.filter((refusal) => refusal.status === 404 || isTemporary(refusal));
    for (const topic of sent) {
      const isRefused = (this.#withLimits.has(topic) ? errors : pending).some((refusal) => refusal.topic === topic);
      if (!isRefused && !this.#forbidden.has(topic)) this.undeclared.delete(topic);
    }

    if (pending.length > 0) this.#mustRepeat = true;
    else this.#phase = "run";
    this.#intervalMs = interval_ms;
    this.#updateStandby();
  }

  /** Fails the start if no task is left, and that of a drain, which would wait for such a task for ever. */
  #noteForbidden({ notices = [] }: Response): void {
    for (const { topic, lacks_limit } of notices) {
      if (!lacks_limit || this.#forbidden.has(topic)) continue;
      this.#forbidden.add(topic);
      this.undeclared.add(topic);

      const { skip_schedules, tasks } = this.#declaration;
      if (this.#phase === "start" && (skip_schedules || this.#forbidden.size === tasks.length)) {
        const remedy = "Give the worker the grant `create`, or set them on the topic.";
        throw new ForbiddenError(`cannot apply the limits of the task ${topic}`, { remedy });
      }
      const problem = "is not served, because its limits are not in force; once they are, restart the worker";
      this.#options.log.error(`mortarmq ${topic}: ${problem}`);
    }
  }

  #updateStandby(): void {
    const heartbeat = this.#isStopping ? undefined : this.#request(this.#phase);
    this.#options.standby?.setHeartbeat({ heartbeat, intervalMs: this.#intervalMs });
  }

  #send(): Promise<Response> {
    const { signal } = this.#running;
    return send(this.#nodes, { ...this.#request(this.#phase), signal, hasConnected: true });
  }

  async #sendStop(): Promise<void> {
    try {
      const signal = AbortSignal.timeout(STOP_MS);
      await send(this.#nodes, { ...this.#request("stop"), signal, isSingleAttempt: true });
    } catch {
      // The broker also notices when the declarations of a worker end.
    }
  }

  #request(phase: "start" | "run" | "stop"): Request {
    const body = { ...this.#declaration, worker: this.#worker, phase };
    return { method: "POST", path: "/declarations", body, headers: workerHeaders() };
  }

  #handleFailure({ problem }: MortarMQError): void {
    this.#mustRepeat = true;
    if (this.#isFailureLogged || outageLogOf(this.#nodes)?.isDown) return;

    this.#isFailureLogged = true;
    this.#options.log.warn(`mortarmq: cannot declare the tasks, and will keep trying: ${problem}`);
  }

  #logResponse({ notices = [], errors = [] }: Response): void {
    const { log } = this.#options;
    const known = this.#logged;
    this.#logged = new Set();
    this.#isFailureLogged = false;
    const isNew = (line: string): boolean => {
      this.#logged.add(line);
      return !known.has(line);
    };

    for (const { topic, level, text } of notices) {
      const line = `mortarmq ${topic}: ${text}`;
      if (level === "info" || isNew(line)) log[LEVELS[level]](line);
    }

    const refusals = errors.filter(({ topic, status }) => status !== 404 && isNew(`${topic} ${status}`));
    log.warnOfTopics(
      refusals.filter(isTemporary).map(({ topic, error = "" }) => ({
        topic,
        problem: `cannot declare the task, and will keep trying: ${error}`,
      })),
    );
    for (const { topic, error = "" } of refusals.filter((refusal) => !isTemporary(refusal))) {
      log.error(`mortarmq ${topic}: cannot declare the task: ${error}`);
    }
  }

  #errorOf(refusal: Refusal): MortarMQError {
    const error = errorOfResponse(this.#nodes.current, refusal.status, { outcome: "refused", ...refusal }, "");
    const { code, status } = error;

    const problem = `cannot declare the task ${refusal.topic}: ${error.problem}`;
    if (status === 403) return new ForbiddenError(problem, { code, status });
    if (status === 409) return new ConflictError(problem, { code, status, remedy: "Change the task or its topic." });
    const remedy = `Correct the options of the task ${refusal.topic}.`;
    return new InvalidRequestError(problem, { code, status, remedy });
  }
}

/** A proxy's limit on sizes is final here, because a declaration cannot be split as settlements can. */
function mayPass(error: MortarMQError): boolean {
  return error.status !== 413 && isOutageOfRoute(error);
}

function hasLimits({ settings }: TaskDeclaration): boolean {
  return Object.entries(settings).some(([name, value]) => LIMITS.includes(name) && value && value !== "none");
}

/** The settings without which a job could run too often, too early, or beside another. */
const LIMITS = [
  "order",
  "max_attempts",
  "max_leases",
  "max_leases_per_key",
  "key_interval_ms",
  "rate_limit",
  "rate_interval_ms",
];
const LEVELS = { info: "info", warning: "warn", error: "error" } as const;
/** The statuses with which the broker refuses an option or a schedule for good. */
const INVALID_STATUSES = [400, 403, 409, 413, 422];
const RETRY_MS = 1000;
/** How long a stopping worker waits for the broker to take note. */
const STOP_MS = 700;
