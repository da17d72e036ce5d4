// The users and their grants, for admins.

import { nameLabel } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
import { badge, card, empty, heading, muted, pager, table, userText } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { contains, nameContains } from "../lib/names.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { identity } from "../lib/session.js";
import { pageIn, withQuery } from "../lib/urls.js";
import { newUserButton, userButtons } from "../users/dialogs.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Grant, UserView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

const OPEN_NODE =
  "This node requires no credentials. Users have no effect until its configuration has a token or an admin password.";

/** @type {Column<UserView>[]} */
const COLUMNS = [
  { title: "User", cell: ({ username, root }) => [userText(username), root && [" ", badge("root", "info")]] },
  { title: "Grants", cell: ({ grants = [] }) => (grants.length > 0 ? grants.map(grantLine) : muted("none")) },
  {
    title: "Actions",
    class: "number",
    cell: (user) =>
      user.configured
        ? muted("in the configuration")
        : h("div", { class: "row actions small wrap" }, userButtons(user)),
  },
];

/** @type {(route: Route) => Child} */
export function usersPage({ signal, query }) {
  const list = live(signal, (reader) => reader.get("v1/users"), view.bind(null, query), { isCostly: true });
  return [
    heading("Users", { actions: identity.admin && [searchBox(signal, "Search users", query), newUserButton()] }),
    identity.name == null && h("p", { class: "notice info" }, OPEN_NODE),
    list,
  ];
}

/** @type {(query: URLSearchParams, all: UserView[]) => Child} */
function view(query, all) {
  const search = searchIn(query);
  const page = pageIn(query);
  const users = search ? all.filter((user) => userContains(user, search)) : all;
  if (users.length === 0) {
    const none = empty("No users", "A user signs in with a password. Tokens are set in the configuration.");
    return h("div", { class: "card" }, search ? noMatch("user", search) : none);
  }

  return card(plural(users.length, "user"), [
    table("Users", COLUMNS, users.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE), ({ username }) => username),
    pager({ page, size: PAGE_SIZE, total: users.length }, (page) => withQuery({ search, page })),
  ]);
}

/** @type {(user: UserView, search: string) => boolean} */
const userContains = ({ username, grants = [] }, search) =>
  contains(username, search) || grants.some(({ patterns }) => patterns?.some((name) => nameContains(name, search)));

/** @type {(grant: Grant) => HTMLElement} */
const grantLine = ({ action, patterns = [] }) =>
  h(
    "div",
    {},
    badge(action, action === "admin" ? "warn" : "plain"),
    patterns.map((pattern, index) => [index > 0 ? ", " : " ", nameLabel(pattern)]),
  );
