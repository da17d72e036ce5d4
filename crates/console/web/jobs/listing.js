// The requests and rows of a list of jobs.

import { topicPath } from "../lib/api.js";
import { position } from "../lib/format.js";
import { PREVIEW_BYTES, Search } from "../lib/search.js";

/** @import { MessagePreview, Query } from "../lib/api.js" */
/** @import { JobCount, JobPage } from "#api" */
/** @import { Filter } from "./filter.js" */
/** @import { Job } from "./status.js" */
/** @import { JobState } from "./states.js" */

/**
 * A user without the read grant gets no `message`.
 * @typedef {{ id: string, isTask: boolean, topic: string, partition: number, sequence: number, message?: MessagePreview, status?: Job }} JobRow
 */

/**
 * With `group`, a list has that group's jobs. Without it, it has the jobs of the task `topic` or of all tasks.
 * @typedef {{ topic?: string, group?: string, state?: JobState, filter?: Filter, isTask: boolean }} List
 */

/** @typedef {Omit<JobPage, "jobs"> & { jobs: (Job & { message?: MessagePreview })[] }} Listed */

/** The path and query of a list. A job whose outcome retention has removed is most likely done. @type {(list: List) => [string, Query]} */
export function sourceOf({ topic, group, state, filter }) {
  const query = { ...filter, state: state === "done" ? "done,ended" : state };
  return topic && group ? [topicPath(topic, "jobs"), { ...query, group }] : ["v1/jobs", { ...query, task: topic }];
}

/** Finds a page of jobs with the start of their messages. @type {(path: string, query: Query) => Search<Listed>} */
export const jobSearch = (path, query) =>
  new Search(
    path,
    { ...query, include_messages: "true", max_payload_bytes: PREVIEW_BYTES },
    (/** @type {Listed} */ page) => page.jobs,
  );

/** @type {(list: List, state?: string) => Search<JobCount>} */
export function jobCount(list, state = list.state) {
  const [path, query] = sourceOf(list);
  return new Search(`${path}/count`, { ...query, state });
}

/** Data below `apply_version` 3 has no ids. @type {(status: Job, isTask: boolean) => JobRow} */
export function rowOf(status, isTask) {
  const { id, topic, partition, sequence } = status;
  return { id: id ?? position(partition, sequence), isTask: isTask && id != null, topic, partition, sequence, status };
}

/** @type {(row: JobRow) => string} */
export const rowName = ({ id, isTask, partition, sequence }) => (isTask ? id : position(partition, sequence));
