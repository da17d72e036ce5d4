// Reads one page of jobs. The API lists all but the finished jobs, which are found by
// peeking, newest first.

import { ApiError, topicPath } from "../lib/api.js";
import { position } from "../lib/format.js";
import { Cursor, inParallel, PREVIEW_BYTES, scanMessages } from "../lib/message-scan.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { FINAL } from "./states.js";

/** @import { MessagePreview } from "../lib/api.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView, JobPage, TopicView } from "#api" */
/** @import { Job } from "./status.js" */
/** @import { JobState } from "./states.js" */

/**
 * A user without the consume grant gets no `message`.
 * @typedef {{ id: string, isTask: boolean, topic: string, partition: number, sequence: number, message?: MessagePreview, status?: Job }} JobRow
 */

/**
 * With `group`, a list has that group's jobs in one state. Without it, it has the jobs of the task `topic` or of all
 * tasks, in one state or in all that are not final.
 * @typedef {{ topic?: string, group?: string, state?: JobState, isTask: boolean }} List
 */

/**
 * @typedef {object} Listed
 * @property {JobRow[]} rows
 * @property {string} next The token of the next page, or empty.
 * @property {boolean} [skipsBacklog] Whether the search began below the newest messages.
 */

/** @typedef {{ topic: string, group: string, reader: Reader }} Source */

/** The most requests for a list whose pages come back short, and the most steps of a search by outcome. */
const STEPS_MAX = 4;
const PREVIEWS = { include_messages: "true", max_payload_bytes: PREVIEW_BYTES };
/** A search for finished jobs skips a backlog that is longer than this, which would take many steps to cross. */
const BACKLOG_SEARCHED = 2000;

export class JobListing {
  /** The finished jobs of the last refresh, whose outcomes never change. @type {Map<string, JobRow>} */
  #known = new Map();

  /**
   * @param {List} list
   * @param {string} [token]
   */
  constructor({ topic, group, state, isTask }, token) {
    this.topic = topic;
    this.group = group;
    this.state = state;
    this.token = token;
    this.isTask = isTask;
  }

  /** @type {(reader: Reader) => Promise<Listed>} */
  async read(reader) {
    const { topic, group = "default", state } = this;
    return topic && FINAL.has(state) ? this.#finished({ topic, group, reader }) : this.#listed(reader);
  }

  /** @type {(reader: Reader) => Promise<Listed>} */
  async #listed(reader) {
    const { topic, group, state } = this;
    const [path, filter] = topic && group ? [topicPath(topic, "jobs"), { group }] : ["v1/jobs", { task: topic }];
    /** @type {JobRow[]} */
    const rows = [];
    let next = this.token;
    for (let step = 0; step < STEPS_MAX && next !== "" && rows.length < PAGE_SIZE; step++) {
      const query = { ...filter, state, limit: PAGE_SIZE - rows.length, page_token: next };
      /** @type {Omit<JobPage, "jobs"> & { jobs: (Job & { message?: MessagePreview })[] }} */
      const page = await reader.get(path, { ...query, ...PREVIEWS });
      for (const { message, ...status } of page.jobs) rows.push({ ...rowOf(status, this.isTask), message });
      next = page.next_page_token;
    }
    return { rows, next: next ?? "" };
  }

  /** @type {(source: Source) => Promise<Listed>} */
  async #finished(source) {
    const { partitions, floors, group } = await this.#positions(source);
    let skipsBacklog = false;
    const cursors = partitions.map((partition, index) => {
      const { floor = 1, depth = 0 } = floors.get(partition.index) ?? {};
      const settledAhead = partition.last_seq + 1 - floor - depth;
      // Consumers work from the floor up, so only a cancel or a TTL ends a job much further on.
      const frontier = floor + settledAhead + group.in_flight + group.scheduled + BACKLOG_SEARCHED;
      const to = this.#end(index) ?? (settledAhead > 0 ? frontier : floor - 1);
      skipsBacklog ||= !this.token && settledAhead > 0 && to < partition.last_seq;
      return new Cursor(partition, { from: 1, to });
    });

    /** @type {JobRow[]} */
    const examined = [];
    /** @type {(row: JobRow) => boolean} */
    const isListed = ({ status }) => status !== undefined && listedAs(status) === this.state;
    let next = "";
    for (let step = 0; step < STEPS_MAX; step++) {
      const { messages, rest } = await scanMessages(source, cursors, ({ state_name }) => state_name === "ended");
      const rows = messages.map((message) => ({
        ...placeOf({ ...message, topic: source.topic }, this.isTask),
        message,
      }));
      await inParallel(rows, (row) => this.#addOutcome(source, row));

      examined.push(...rows);
      next = rest ? rest.join("-") : "";
      // A short step has read as much as one refresh may.
      if (!next || rows.length < PAGE_SIZE || examined.filter(isListed).length >= PAGE_SIZE) break;
    }

    this.#known = new Map(
      examined.flatMap((row) => (row.status && FINAL.has(row.status.state_name) ? [[row.id, row]] : [])),
    );
    return { rows: examined.filter(isListed), next, skipsBacklog };
  }

  /** A peek says only that a job is settled. @type {(source: Source, row: JobRow) => Promise<void>} */
  async #addOutcome({ topic, group, reader }, row) {
    const path = topicPath(topic, "jobs", String(row.partition), String(row.sequence - 1));
    try {
      row.status = this.#known.get(row.id)?.status ?? (await reader.get(path, { group }, "result"));
    } catch (error) {
      // Retention may have removed the job since the peek.
      if (!(error instanceof ApiError && error.code === "UNKNOWN_JOB")) throw error;
    }
  }

  /** @type {(source: Source) => Promise<{ partitions: TopicView["partition_stats"], floors: Map<number, GroupView["partitions"][0]>, group: GroupView }>} */
  async #positions({ topic, group: name, reader }) {
    // The group is read last, so a message that arrives in between cannot look settled.
    /** @type {TopicView} */
    const { partition_stats: partitions } = await reader.get(topicPath(topic));
    /** @type {GroupView} */
    const group = await reader.get(topicPath(topic, "groups", name));
    return { partitions, floors: new Map(group.partitions.map((row) => [row.partition, row])), group };
  }

  /** The sequence at which this page starts. The token has one for each partition, or one for all. @type {(index: number) => number | undefined} */
  #end(index) {
    const ends = this.token?.match(/\d{1,15}/g)?.map(Number);
    return ends && (ends[ends.length > 1 ? index : 0] ?? 0);
  }
}

/** A job whose outcome retention has removed is most likely done. @type {(job: Job) => string} */
const listedAs = (job) => (job.state_name === "ended" ? "done" : job.state_name);

/** @type {(status: Job, isTask: boolean) => JobRow} */
export const rowOf = (status, isTask) => ({ ...placeOf(status, isTask), status });

/** Data below `apply_version` 3 has no ids. @type {(job: Pick<Job, "id" | "topic" | "partition" | "sequence">, isTask: boolean) => JobRow} */
const placeOf = ({ id, topic, partition, sequence }, isTask) => ({
  id: id ?? position(partition, sequence),
  isTask: isTask && id != null,
  topic,
  partition,
  sequence,
});

/** @type {(row: JobRow) => string} */
export const rowName = ({ id, isTask, partition, sequence }) => (isTask ? id : position(partition, sequence));
