/** The main fields of the broker's responses, under the names that the HTTP API gives them. */

export type Preset = "standard" | "simple" | "jobs" | "amqp";

/** Where a setting's value comes from. */
export type Source = "group" | "topic" | "cluster" | "preset" | "stored";

export interface TopicSummary {
  name: string;
  partitions: number;
  created_at: number;
  retention_ms: number;
  owner?: string;
  max_priority?: number;
}

export interface Topic extends TopicSummary {
  settings: Record<string, string | number | boolean>;
  sources: Record<string, Source>;
  /** The most that a failing message waits in all backoffs. Absent if attempts are unlimited. */
  total_backoff_ms?: number;
  preset: Preset;
  /** The messages that wait for the topic's first group, if there are any. */
  unread?: number;
  schema_version: number;
  /** Absent until a worker has declared the topic's task. */
  terms?: Terms;
  partition_stats: { index: number; first_seq: number; last_seq: number; depth: number; size_bytes: number }[];
}

/** How the newest workers of a task want its jobs to be enqueued. */
export interface Terms {
  unique?: boolean;
  debounce_ms?: number;
  /** The digests of the defaults, which a derived key has in place of omitted arguments. */
  defaults?: Record<string, string>;
}

/** `produced = delivered + dropped + dlq + depth` in every response. */
export interface Counters {
  group: string;
  produced: number;
  delivered: number;
  dropped: number;
  dlq: number;
  depth: number;
}

/** Why messages are not being delivered. */
export interface Wait {
  reason: string;
  /** Whether a limit or a fault holds them back. */
  blocking: boolean;
  partition: number;
  sequence?: number;
  detail: string;
  remedy?: string;
}

export interface Group extends Counters {
  in_flight: number;
  scheduled: number;
  dropped_by: Record<string, number>;
  retries_by: Record<string, number>;
  settings: Record<string, string | number | boolean>;
  sources: Record<string, Source>;
  /** The most that a failing message waits in all backoffs. Absent if attempts are unlimited. */
  total_backoff_ms?: number;
  waiting?: Wait[];
  paused?: boolean;
  /** The time until its pause ends, if that has a duration. */
  resumes_in_ms?: number;
  consumers?: number;
}

export type JobState =
  "pending" | "scheduled" | "leased" | "unreadable" | "acked" | "dead" | "canceled" | "dropped" | "settled";

export type JobStateName =
  "pending" | "delayed" | "retrying" | "running" | "unreadable" | "done" | "dead" | "canceled" | "dropped" | "ended";

/** One message in one group. */
export interface Job {
  id: string;
  topic: string;
  group: string;
  partition: number;
  sequence: number;
  /** Prefer `state_name`, which also tells a retry from a delay. */
  state: JobState;
  /** The state as the console and the manual name it. */
  state_name: JobStateName;
  due_at_ms: number | null;
  due_in_ms: number | null;
  /** When its running or last attempt started. */
  started_at_ms?: number;
  running_ms?: number;
  ended_at_ms?: number;
  attempts: number;
  last_error: string | null;
  /** Why it was dropped or dead-lettered. */
  cause: string | null;
  /** The later job of its key, if `cause` is "superseded". That job may be superseded too. */
  superseded_by?: { id: string; partition: number; offset: number; sequence: number } | null;
  dead_letter?: { topic: string; partition: number; sequence: number };
  /** Set if it is dead, and can no longer be retried. */
  purged?: boolean;
  /** Why it waits. */
  reason: string | null;
  /** The value of its ack, or `null`. Present only if it is `done` and the caller may produce or consume. */
  result?: unknown;
  /** Why the worker could not store its result, or why JavaScript cannot read it. Present whenever `result` is. */
  result_error?: string | null;
  waiting?: Wait;
  /** Present only after a cancel with `children`. `left` counts the unfinished ones that were not canceled. */
  children?: { canceled: number; left: number };
  /** Present only in a list, if the caller may consume. */
  message?: JobMessage;
}

/** The message of a listed job. */
export interface JobMessage {
  /** The value if it is JSON, and otherwise its text. */
  payload: unknown;
  payload_encoding?: "base64";
  /** The exact bytes of the value. */
  value_base64: string;
  key?: string;
  key_encoding?: "base64";
  headers?: { name: string; value: string }[];
  priority?: number;
  timestamp_ms: number;
  /** Ascends with the commits of its shard. */
  commit_index: number;
}

/** Jobs that a search could not examine. */
export interface Skipped {
  reason: string;
  topic?: string;
  count?: number;
}

export interface Schedule {
  topic: string;
  name: string;
  cron: string | null;
  time_zone: string | null;
  interval_ms: number | null;
  next_at_ms: number;
  last_at_ms: number | null;
  /** The id of the job that it published last. */
  last_id: string | null;
  /** While it is paused, `next_at_ms` has no meaning. */
  paused: boolean;
  published: number;
  missed: number;
  /** Why it cannot publish now. */
  blocked: string | null;
  message?: Record<string, unknown>;
}

export type ExchangeType = "direct" | "fanout" | "topic" | "headers";

/** `received = routed + unroutable + rejected` in every response. */
export type ExchangeCounters = Record<
  "bindings" | "received" | "routed" | "unroutable" | "rejected" | "copies",
  number
>;

export interface Exchange extends ExchangeCounters {
  name: string;
  type: ExchangeType;
  alternate: string | null;
  internal: boolean;
  auto_delete: boolean;
  delay_header: string | null;
  owner: string | null;
}

/** It leads to either `topic` or `exchange`. */
export interface Binding {
  topic?: string;
  exchange?: string;
  /** The routing key for a `direct` exchange, or a pattern such as "order.*.eu" for a `topic` exchange. */
  key?: string;
  /** The condition for a `headers` exchange. `null` matches any value. */
  match?: { mode?: "all" | "any"; headers: Record<string, string | null> };
}

export interface Balance {
  commit_index: number;
  paths: (Counters & { topic: string })[];
  /** `enqueued = copied + dropped + lag` in every response. */
  links: { parent: string; child: string; enqueued: number; copied: number; dropped: number; lag: number }[];
  exchanges?: (ExchangeCounters & { exchange: string })[];
  /** Set if the node knows no leader, and responded from its own state. */
  stale?: true;
}

export interface TraceEvent {
  time_ms: number;
  path: string;
  stage: string;
  delivery_id: number | null;
  attempt: number | null;
  cause: string | null;
  detail: string;
}

export interface Trace {
  /** The job's id. */
  message_id?: string;
  events: TraceEvent[];
  /** The state of the message in each group. `state_name` is as that of a job; prefer it to `standing`. */
  standing: { path: string; standing: string; state_name: string; waiting?: Wait }[];
}

export interface Dropped {
  dropped: number;
}

export interface Moved extends Dropped {
  replayed: number;
}

export interface DeadLetterCounts {
  matched: number;
  done: number;
  /** The dead letters that remain, by reason. */
  refused: Record<string, number>;
}
