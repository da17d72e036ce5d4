// What every page has at its top: navigation, the search for a job, the node, the theme, the user, and the warnings.

import { findDialog } from "../jobs/find.js";
import { lookForTasks } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { events, live, staleness } from "../lib/live.js";
import { identity, known, signOut } from "../lib/session.js";
import { problemSign } from "./problems.js";
import { loadNodes } from "./shards.js";
import { button, userText } from "./widgets.js";

/** @import { Reader } from "../lib/live.js" */

const THEME_KEY = "mortarmq.theme";
const TASK_SECTIONS = ["Tasks", "Jobs", "Workers"];
const SECTIONS = ["Overview", "Topics", "Exchanges", "Dead letters", "Schedules"];
const ADMIN_SECTIONS = ["Connections", "Users"];
/** With the sections of tasks, the header has space only for these others. The rest are in a menu. */
const BESIDE_TASKS = ["Overview", "Topics", "Schedules"];

const sections = h("nav", { "aria-label": "Main" });

/** @type {(section: string) => string} */
const sectionUrl = (section) => `#/${section.toLowerCase().replace(" ", "-")}`;

/** Shows the sections, and marks that of the current page. @returns {void} */
export function markSection() {
  const offered = [...(known.hasTasks ? TASK_SECTIONS : []), ...SECTIONS, ...(identity.admin ? ADMIN_SECTIONS : [])];
  const current = offered.find((section) => location.hash.startsWith(sectionUrl(section))) ?? "Overview";
  /** @type {(section: string) => HTMLElement} */
  const link = (section) =>
    h("a", { href: sectionUrl(section), "data-key": section, "aria-current": section === current && "true" }, section);

  const folded = offered.filter((section) => known.hasTasks && ![...TASK_SECTIONS, ...BESIDE_TASKS].includes(section));
  const more = h("summary", { class: folded.includes(current) && "current" }, "More");
  const menu = folded.length > 0 && h("details", { class: "menu" }, more, h("div", {}, folded.map(link)));
  update(sections, offered.filter((section) => !folded.includes(section)).map(link), menu);
}

/** @type {() => HTMLElement} */
export const brand = () =>
  h("a", { class: "brand", href: "#/" }, h("img", { src: "console/icon.svg", alt: "" }), "MortarMQ");

/** @type {(main: HTMLElement) => HTMLElement} */
export function header(main) {
  addEventListener("click", ({ target }) => {
    if (!(target instanceof Element && target.closest(".menu summary")))
      sections.querySelector("details")?.removeAttribute("open");
  });
  /** @type {(reader: Reader) => ReturnType<typeof loadNodes>} */
  const load = (reader) => {
    if (!known.hasTasks) void lookForTasks().then(markSection);
    return loadNodes(reader);
  };

  const skip = button("Skip to content", main.focus.bind(main, {}), { class: "skip" });
  const user = identity.name != null && [userText(identity.name), button("Sign out", signOut)];
  const node = live(new AbortController().signal, load, ({ broker, cluster, shards }) =>
    h(
      "div",
      { class: "row" },
      problemSign({ broker, cluster, shards }),
      h("span", { class: "node", title: `MortarMQ ${broker.version}` }, `Node ${broker.node_id}`),
    ),
  );
  const tools = h("div", { class: "row" }, button("Find a job", findDialog), node, themeButton(), user);
  return h("header", { class: "top" }, skip, brand(), sections, tools);
}

/** Names the tab after the page's heading. @returns {void} */
export function showTitle() {
  document.title = `${document.querySelector("h1")?.textContent ?? ""} · MortarMQ`;
}

/** @type {() => HTMLElement} */
export function staleBanner() {
  const banner = h("div", { class: "banner", role: "status" });
  events.addEventListener("staleness", () => {
    const found = staleness();
    document.body.classList.toggle("stale", Boolean(found));
    const since = found?.since && ` It was last current at ${clock(found.since)}.`;
    const title = h("strong", {}, "This data is stale.");
    update(banner, found && h("p", {}, title, since || "", " ", h("span", { class: "reason" }, found.reason)));
  });
  return banner;
}

/** Applies the theme that the user chose. Without a choice, the style sheet follows the system. @returns {void} */
export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME_KEY) ?? "";
}

/** @type {() => HTMLElement} */
function themeButton() {
  const toggle = () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    const next = (localStorage.getItem(THEME_KEY) ?? system) === "dark" ? "light" : "dark";
    if (next === system) localStorage.removeItem(THEME_KEY);
    else localStorage.setItem(THEME_KEY, next);
    applyTheme();
  };
  const label = "Switch between the light and dark theme";
  return button("", toggle, { class: "theme", "aria-label": label, title: label });
}
