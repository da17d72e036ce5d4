// The dialog that explains how to start a worker.

import { closeButton, openDialog } from "../components/form.js";
import { button, code } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { nameText } from "../lib/names.js";
import { apiUrl } from "../lib/urls.js";

/** @type {(topic: string, group: string) => HTMLElement} */
export const startWorkerButton = (topic, group) => button("Start a worker…", workerDialog.bind(null, topic, group));

/** @type {(topic: string, group: string) => void} */
function workerDialog(topic, group) {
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
