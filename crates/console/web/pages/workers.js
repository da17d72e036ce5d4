// The live task workers, and the findings about missing workers and hung jobs.

import { findingList, findingsLoader } from "../components/findings.js";
import { nameLabel } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
import { loadPartial, missingNotice } from "../components/shards.js";
import { card, empty, heading, muted, pager } from "../components/widgets.js";
import { startWorkerButton } from "../jobs/start-worker.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { identity } from "../lib/session.js";
import { pageIn, taskUrl, withQuery } from "../lib/urls.js";
import { workerTable } from "../tasks/workers.js";

/** @import { Findings } from "../components/findings.js" */
/** @import { Coverage } from "../components/shards.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Route } from "../lib/urls.js" */
/** @import { Finding, WorkersView } from "#api" */

/** @typedef {{ list: WorkersView & Coverage, findings: Findings, search?: string, task?: string, page: number }} Listed */

/** @type {(route: Route) => Child} */
export function workersPage({ signal, query }) {
  const loadFindings = findingsLoader();
  /** @type {(reader: Reader) => Promise<Listed>} */
  const load = async (reader) => {
    const filter = { search: searchIn(query), task: query.get("task") || undefined };
    const page = pageIn(query);

    /** @type {[Listed["list"], Findings]} */
    const responses = await Promise.all([
      loadPartial(reader, "v1/workers", { ...filter, offset: (page - 1) * PAGE_SIZE, limit: PAGE_SIZE }),
      loadFindings(reader),
    ]);
    return { list: responses[0], findings: responses[1], ...filter, page };
  };
  return [heading("Workers", { actions: searchBox(signal, "Search hosts and apps", query) }), live(signal, load, view)];
}

/** @type {(finding: Finding) => boolean} */
const isAboutWorkers = ({ kind, is_task }) => Boolean(is_task) && (kind === "no_consumer" || kind === "old_lease");

/** @type {(listed: Listed) => Child} */
function view({ list, findings, search, task, page }) {
  const { total, slots, running, workers } = list;
  const troubles = h(
    "div",
    { class: "contents" },
    missingNotice(list),
    !search && !task && findingList(findings, { about: isAboutWorkers }),
  );
  if (total === 0) return [troubles, h("div", { class: "card" }, search ? noMatch("worker", search) : noWorkers(task))];

  const title = [plural(total, "worker"), task && [" of ", h("a", { href: taskUrl(task) }, nameLabel(task))]];
  const pages = pager({ page, size: PAGE_SIZE, total }, (page) => withQuery({ search, task, page }));
  const load = muted(`${plural(running, "running job")}${slots > 0 ? `, ${count(slots)} slots` : ""}`);
  return [troubles, card(title, [workerTable(workers), pages], load)];
}

/** @type {(task?: string) => HTMLElement} */
const noWorkers = (task = "") =>
  empty(
    identity.admin ? "No worker is running" : "No worker to show",
    h(
      "p",
      {},
      identity.admin
        ? "A task worker is listed until it stops, or has been silent for 30 seconds."
        : "You see the workers of the tasks that you own.",
    ),
    startWorkerButton({ topic: task, group: "default", isTask: true }),
  );
