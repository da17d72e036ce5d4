// Signs in, then shows the page that the URL names.

import { ignoreRepeats } from "./components/form.js";
import { applyTheme, header, markSection, showTitle, staleBanner } from "./components/header.js";
import { empty, heading } from "./components/widgets.js";
import { lookForTasks } from "./lib/api.js";
import { h } from "./lib/dom.js";
import { known } from "./lib/session.js";
import { JOB_ID, NAME } from "./lib/urls.js";
import { bindingsPage } from "./pages/bindings.js";
import { connectionPage, connectionsPage } from "./pages/connections.js";
import { deadLetterPage } from "./pages/dead-letter.js";
import { deadLettersPage } from "./pages/dead-letters.js";
import { exchangePage, exchangesPage } from "./pages/exchanges.js";
import { groupPage } from "./pages/group.js";
import { groupJobsPage, jobsPage } from "./pages/jobs.js";
import { jobPage, messagePage } from "./pages/message.js";
import { messagesPage } from "./pages/messages.js";
import { overviewPage } from "./pages/overview.js";
import { schedulesPage, topicSchedulesPage } from "./pages/schedules.js";
import { settingsPage } from "./pages/settings.js";
import { shardsPage } from "./pages/shards.js";
import { followGrants, signIn } from "./pages/sign-in.js";
import { snippetsPage } from "./pages/snippets.js";
import { taskPage } from "./pages/task.js";
import { tasksPage } from "./pages/tasks.js";
import { topicPage } from "./pages/topic.js";
import { deadLetterTopicsPage, topicsPage } from "./pages/topics.js";
import { usersPage } from "./pages/users.js";
import { workersPage } from "./pages/workers.js";

/** @import { Child } from "./lib/dom.js" */
/** @import { Route } from "./lib/urls.js" */

const TOPIC = String.raw`/topics/(?<topic>(?:\$dlq\.)?${NAME})`;
const MESSAGE = String.raw`(?<partition>\d{1,4})/(?<sequence>\d{1,15})`;

/** @type {[string, (route: Route) => Child][]} */
const PAGES = [
  ["(?:/|/overview)?", overviewPage],
  ["/tasks", tasksPage],
  [`/tasks/(?<topic>${NAME})`, taskPage],
  ["/jobs", jobsPage],
  ["/workers", workersPage],
  ["/topics", topicsPage],
  ["/dead-letters", deadLetterTopicsPage],
  ["/schedules", schedulesPage],
  ["/shards", shardsPage],
  ["/connections", connectionsPage],
  [`/connections/(?<connection>${NAME})`, connectionPage],
  ["/users", usersPage],
  ["/exchanges", exchangesPage],
  [`/exchanges/(?<exchange>${NAME})`, exchangePage],
  [`/jobs/(?<jobId>${JOB_ID})`, jobPage],
  [TOPIC, topicPage],
  [`${TOPIC}/groups/(?<group>${NAME})`, groupPage],
  [`${TOPIC}/jobs`, groupJobsPage],
  [`${TOPIC}/messages`, messagesPage],
  [`${TOPIC}/messages/${MESSAGE}`, messagePage],
  // Applications link here with the offset of the API's route. The console itself uses only sequences.
  [`${TOPIC}/jobs/${MESSAGE}`, (route) => messagePage({ ...route, sequence: route.sequence + 1 })],
  [`${TOPIC}/dead-letters`, deadLettersPage],
  [`${TOPIC}/dead-letters/${MESSAGE}`, deadLetterPage],
  [`${TOPIC}/bindings`, bindingsPage],
  [`${TOPIC}/schedules`, topicSchedulesPage],
  [`${TOPIC}/settings`, settingsPage],
  [`${TOPIC}/snippets`, snippetsPage],
];

/** A pattern captures only the names that its page uses. */
const NO_NAMES = { topic: "", group: "", exchange: "", jobId: "", connection: "" };

const main = h("main", { class: "stack", tabindex: -1 });
let leave = new AbortController();

/** @type {(signal: AbortSignal) => Child} */
function page(signal) {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  for (const [pattern, build] of PAGES) {
    const match = new RegExp(`^${pattern}$`).exec(path.replace(/%(24|3A|40|7E)/gi, decodeURIComponent));
    if (!match) continue;
    const { partition, sequence, ...names } = match.groups ?? {};
    const numbers = { partition: Number(partition), sequence: Number(sequence) };
    return build({ signal, query: new URLSearchParams(query.join("?")), ...NO_NAMES, ...names, ...numbers });
  }
  return [
    heading("Page not found"),
    empty("No page has this address.", h("a", { href: "#/overview" }, "Go to the overview")),
  ];
}

/** @returns {void} */
function show() {
  if (known.hasTasks && ["", "#/"].includes(location.hash)) history.replaceState(null, "", "#/tasks");
  markSection();

  leave.abort();
  leave = new AbortController();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  main.replaceChildren(h("div", { class: "stack" }, page(leave.signal)));
  showTitle();
}

applyTheme();
ignoreRepeats();
await signIn();
await lookForTasks();
document.body.replaceChildren(header(main), staleBanner(), main);
show();
followGrants(show);
addEventListener("hashchange", ({ oldURL, newURL }) => {
  const focused = document.activeElement?.id;
  show();
  // A control that only changed the page's parameters keeps the focus. Otherwise a screen reader starts at the new page.
  const isSamePage = oldURL.split("?")[0] === newURL.split("?")[0];
  ((isSamePage && focused && document.getElementById(focused)) || main).focus({ preventScroll: true });
  scrollTo(0, 0);
});
