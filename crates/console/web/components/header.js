// What every page has at its top: navigation, the search for a job, the node, the theme, the user, and the warnings.

import { findDialog } from "../jobs/find.js";
import { h, update } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { events, live, staleness } from "../lib/live.js";
import { identity, signOut } from "../lib/session.js";
import { problemSign } from "./problems.js";
import { loadNodes } from "./shards.js";
import { button, userText } from "./widgets.js";

const THEME_KEY = "mortarmq.theme";
/** @type {[string, string][]} */
const SECTIONS = [
  ["Overview", "#/"],
  ["Topics", "#/topics"],
  ["Exchanges", "#/exchanges"],
  ["Dead letters", "#/dead-letters"],
  ["Schedules", "#/schedules"],
];
/** @type {[string, string][]} */
const ADMIN_SECTIONS = [
  ["Connections", "#/connections"],
  ["Users", "#/users"],
];

/** @type {() => HTMLElement} */
export const brand = () =>
  h("a", { class: "brand", href: "#/" }, h("img", { src: "console/icon.svg", alt: "" }), "MortarMQ");

/** @type {(main: HTMLElement) => HTMLElement} */
export function header(main) {
  const sections = h("nav", { "aria-label": "Main" });
  const offered = identity.admin ? [...SECTIONS, ...ADMIN_SECTIONS] : SECTIONS;
  const markCurrent = () => {
    const current = offered.findLast(([, href]) => (location.hash || "#/").startsWith(href));
    const links = offered.map((section) =>
      h("a", { href: section[1], "aria-current": section === current && "true" }, section[0]),
    );
    update(sections, links);
  };
  markCurrent();
  addEventListener("hashchange", markCurrent);
  const skip = button("Skip to content", main.focus.bind(main, {}), { class: "skip" });
  const user = identity.name != null && [userText(identity.name), button("Sign out", signOut)];
  const node = live(new AbortController().signal, loadNodes, ({ broker, cluster, shards }) =>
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
