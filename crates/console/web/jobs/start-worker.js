// The dialog that explains how to start a worker.

import { closeButton, openDialog } from "../components/form.js";
import { button, code } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { nameText } from "../lib/names.js";
import { apiUrl } from "../lib/urls.js";

/** @typedef {{ topic: string, group: string, isTask?: boolean }} Work */

/** @type {(work: Work) => HTMLElement} */
export const startWorkerButton = (work) =>
  button(
    "Start a worker…",
    (work.isTask && work.group === "default" ? taskWorkerDialog : workerDialog).bind(null, work),
  );

/** @type {(work: Work) => void} */
function taskWorkerDialog({ topic }) {
  const commands = `export MORTARMQ_URL=${apiUrl()}
python -m mortarmq worker MODULE:app    # Python
node_modules/.bin/mortarmq-worker FILE  # Node.js`;

  openDialog(
    "Start a worker",
    h(
      "p",
      {},
      `Jobs run in your own processes. Start one with the code that declares ${topic ? nameText(topic) : "your tasks"}:`,
    ),
    code(commands),
    h(
      "p",
      {},
      "If a worker is running, check its log, that it imports the task, and that its app has the same name as the producer's.",
    ),
    h("div", { class: "row actions" }, closeButton("Close")),
  );
}

/** @type {(work: Work) => void} */
function workerDialog({ topic, group }) {
  const program = `from mortarmq import Client, Worker
from your_app import handle

with Client("${apiUrl()}") as client:
    Worker(client, "${topic}", handle, group="${group}").run()`;

  openDialog(
    "Start a worker",
    h(
      "p",
      {},
      `Jobs run in your own processes. Start one that consumes the topic ${nameText(topic)} in the group ${group}. If one is running, check these two names and its log. In Python:`,
    ),
    code(program),
    h("p", {}, "The worker acks each job for which the handler returns."),
    h("div", { class: "row actions" }, closeButton("Close")),
  );
}
