/** Finds, counts and changes all jobs that match a filter, one topic after another. */

import { setTimeout as sleep } from "node:timers/promises";

import { checkFlag, checkNames } from "../checks.js";
import { shareClasses } from "../copies.js";
import { ForbiddenError, NotFoundError, UnavailableError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { path, send } from "../request.js";
import type { Job, JobStateName, Skipped } from "../views.js";
import { changeJobs, type CancelOptions, type JobChange } from "./jobs.js";
import { CONDITIONS, encodeQuery, statesOf, WAITING, type JobQuery, type Parameters } from "./query.js";

export interface BulkOptions extends JobQuery {
  /** Allows a change without any condition. */
  all?: boolean;
  /** Only counts the matches. */
  dryRun?: boolean;
  /** Gets the result so far, after the count and after each batch. */
  onProgress?: (result: BulkResult) => unknown;
}

/** `running` also selects the running jobs. */
export interface BulkCancelOptions extends BulkOptions, Pick<CancelOptions, "running" | "children"> {}

export interface JobCount {
  total: number;
  states: Partial<Record<JobStateName, number>>;
  /** By the group of their last error, the largest first. */
  errors: Record<string, number>;
  /** The matches whose group is not listed. Unless it is 0, the numbers in `errors` can be too low. */
  otherErrors: number;
}

/** In a retry or a purge, a match that leaves its state before the search reaches it is only in `matched`. */
export interface BulkResult {
  matched: number;
  changed: number;
  /** Each has its reason as `error`. A `JobConflictError` means that the job's state has changed meanwhile. */
  failed: JobChange[];
}

/** A search has skipped jobs that may match. It is thrown after those that were found are yielded or changed. */
export class IncompleteSearchError extends Error {
  override name = "IncompleteSearchError";
  readonly skipped: Skipped[];
  /** The count or the change of the jobs that were found. */
  readonly result: JobCount | BulkResult | undefined;

  constructor(skipped: Skipped[], result?: JobCount | BulkResult) {
    const reasons = new Set(skipped.map(({ topic, reason }) => (topic ? `${topic}: ${reason}` : reason)));
    super(`the search is incomplete, so more jobs may match: ${[...reasons].join("; ")}`);
    this.skipped = skipped;
    this.result = result;
  }
}

/** Where a call searches. */
export interface Scope {
  nodes: Nodes;
  /** It is called once the options have been checked. */
  topics(): Promise<string[]>;
  group: string | undefined;
  /** The option that the caller has taken out, for the list of valid names in an error. */
  option: "task" | "group";
  /** Whether a topic that does not exist has no jobs, instead of being an error. */
  mayBeMissing?: boolean;
  /** Whether a condition of the user's has chosen the topics. */
  isNarrowed?: boolean;
}

type AnyOptions = BulkCancelOptions & Partial<Record<Scope["option"], unknown>>;

export type Action = "retry" | "cancel" | "purge";

export async function* findJobs(scope: Scope, query: JobQuery): AsyncGenerator<Job, void> {
  checkNames<AnyOptions>(query, [...CONDITIONS, scope.option]);
  const search = new Search(scope, encodeQuery(query));
  for (const topic of await scope.topics()) {
    for await (const { jobs } of search.pages(topic, { include_messages: "true" })) yield* jobs;
  }
  search.check();
}

export async function countJobs(scope: Scope, query: JobQuery): Promise<JobCount> {
  checkNames<AnyOptions>(query, [...CONDITIONS, scope.option]);
  const search = new Search(scope, encodeQuery(query));
  const result: JobCount = { total: 0, states: {}, errors: {}, otherErrors: 0 };
  const errors = new Map<string, number>();
  for (const topic of await scope.topics()) {
    for await (const page of search.counts(topic)) {
      result.total += page.count;
      result.otherErrors += page.other_errors ?? 0;
      for (const [state, count] of Object.entries(page.states) as [JobStateName, number][]) {
        result.states[state] = (result.states[state] ?? 0) + count;
      }
      for (const { group, count } of page.errors ?? []) errors.set(group, (errors.get(group) ?? 0) + count);
    }
  }

  result.errors = Object.fromEntries([...errors].sort((a, b) => b[1] - a[1]));
  search.check(result);
  return result;
}

export async function changeMatches(action: Action, scope: Scope, options: BulkCancelOptions): Promise<BulkResult> {
  const search = new Search(scope, parametersOf(scope, action, options));
  const { dryRun, onProgress, running, children } = options;
  const result: BulkResult = { matched: 0, changed: 0, failed: [] };
  const report = (): unknown => onProgress?.({ ...result, failed: [...result.failed] });

  // The time of each topic's newest match leaves out later jobs, and those that die again.
  const ends = new Map<string, number>();
  for (const topic of await scope.topics()) {
    for await (const { count, newest_at_ms = 0 } of search.counts(topic)) {
      result.matched += count;
      if (count > 0) ends.set(topic, Math.max(ends.get(topic) ?? 0, newest_at_ms));
    }
  }
  await report();

  const terms = { group: scope.group, ...(action === "cancel" && { running, children }) };
  const change = async (jobs: { id: string }[]): Promise<void> => {
    await changeBatch(jobs, (ids) => changeJobs(scope.nodes, action, ids, terms), result);
    await report();
  };

  // A cancel lists all of its batches first, because the search would miss a child that one of them cancels.
  const deferred: { id: string }[][] = [];
  for (const [topic, until_ms] of dryRun ? [] : ends) {
    for await (const { jobs } of search.pages(topic, { until_ms, include_messages: "false" })) {
      if (jobs.length === 0) continue;
      if (!jobs.every(({ id }) => id))
        throw new ForbiddenError(`listing the jobs of ${topic} needs the grant \`read\``);
      if (action === "cancel") deferred.push(jobs.map(({ id }) => ({ id })));
      else await change(jobs);
    }
  }
  if (action === "cancel" && !dryRun) result.matched = deferred.reduce((sum, jobs) => sum + jobs.length, 0);
  for (const jobs of deferred) await change(jobs);

  search.check(result);
  return result;
}

/** Checks the options of a change, and adds the states that it implies. */
function parametersOf({ isNarrowed, option }: Scope, action: Action, options: BulkCancelOptions): Parameters {
  const flags = action === "cancel" ? (["running", "children"] as const) : [];
  checkNames<AnyOptions>(options, [...CONDITIONS, option, "all", "dryRun", "onProgress", ...flags]);
  const { all, dryRun, onProgress, running, children, ...query } = options;
  for (const [name, value] of Object.entries({ all, dryRun, running, children })) checkFlag(name, value);
  if (onProgress && typeof onProgress !== "function") throw new TypeError("onProgress must be a function");

  const encoded = encodeQuery(query);
  if (Object.keys(query).length === 0 && !all && !isNarrowed) {
    throw new TypeError(`${action}Jobs needs a condition, or \`all: true\` to ${action} every job`);
  }

  const allowed: JobStateName[] = action === "cancel" ? [...WAITING] : ["dead"];
  if (running) allowed.push("running");
  const states = statesOf(query.state ?? allowed);
  const wrong = states.find((state) => !allowed.includes(state));
  if (!wrong) return { ...encoded, state: states.join() };
  const remedy = action === "cancel" && wrong === "running" ? "; pass `running: true`" : "";
  throw new RangeError(`cannot ${action} jobs that are ${wrong}${remedy}`);
}

async function changeBatch(
  jobs: { id: string }[],
  change: (jobs: { id: string }[]) => Promise<JobChange[]>,
  result: BulkResult,
): Promise<void> {
  const pausesMs = [...PAUSES_MS];
  while (jobs.length > 0) {
    const changes = await change(jobs);
    let again = changes.filter(({ error }) => error instanceof UnavailableError);
    if (again.length === jobs.length) {
      if (pausesMs.length > 0) await sleep(pausesMs.shift());
      else again = [];
    }

    result.changed += changes.filter(({ error }) => !error).length;
    result.failed.push(...changes.filter((it) => it.error && !again.includes(it)));
    jobs = again;
  }
  // A job can enter a selected state after the count.
  result.matched = Math.max(result.matched, result.changed + result.failed.length);
}

interface CountPage {
  count: number;
  states: JobCount["states"];
  newest_at_ms?: number;
  errors?: { group: string; count: number }[];
  other_errors?: number;
}

/** Reads the pages of one filter, and collects what they have skipped. */
class Search {
  readonly #scope: Scope;
  readonly #parameters: Parameters;
  /** By their JSON, because a change reads each job twice. */
  readonly #skipped = new Map<string, Skipped>();

  constructor(scope: Scope, parameters: Parameters) {
    this.#scope = scope;
    this.#parameters = { ...parameters, group: scope.group };
  }

  pages(topic: string, more: Parameters): AsyncGenerator<{ jobs: Job[] }, void> {
    return this.#read(topic, [], { order: "newest", limit: PAGE_SIZE, ...more });
  }

  counts(topic: string): AsyncGenerator<CountPage, void> {
    return this.#read(topic, ["count"], {});
  }

  check(result?: JobCount | BulkResult): void {
    if (this.#skipped.size > 0) throw new IncompleteSearchError([...this.#skipped.values()], result);
  }

  async *#read<Page extends object>(topic: string, route: string[], more: Parameters): AsyncGenerator<Page, void> {
    const request = { method: "GET", path: path(topic, "jobs", ...route), needsLeader: true } as const;
    for (let token: string | undefined; token !== "";) {
      const query = { ...this.#parameters, ...more, page_token: token };
      let page: Page & { next_page_token: string; skipped?: Skipped[]; stale?: boolean };
      try {
        page = await send(this.#scope.nodes, { ...request, query });
      } catch (error) {
        if (this.#scope.mayBeMissing && error instanceof NotFoundError && error.code === "UNKNOWN_TOPIC") return;
        throw error;
      }

      const stale = page.stale ? [{ topic, reason: "the node that answered has no leader" }] : [];
      for (const item of [...(page.skipped ?? []), ...stale]) this.#skipped.set(JSON.stringify(item), item);
      token = page.next_page_token;
      yield page as Page;
    }
  }
}

/** A page is also a batch, which must usually fit into the broker's time limit for one request. */
const PAGE_SIZE = 200;
/** Between the rounds of a batch in which every job was refused for now. After the last, the jobs have failed. */
const PAUSES_MS = [100, 200, 400, 800];

shareClasses({ IncompleteSearchError });
