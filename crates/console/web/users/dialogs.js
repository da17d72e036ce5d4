// The buttons and dialogs that create, change and delete a user.

import { changeDialog, dangerDialog, NAME_HINT, nameIn, nameInput } from "../components/form.js";
import { button, field } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { authorization, identity, remember } from "../lib/session.js";
import { grantFields } from "./grants.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { UserView } from "#api" */

/** @type {() => HTMLElement} */
export const newUserButton = () => button("Create a user", createDialog, { class: "primary" });

/** @type {(user: UserView) => Child} */
export function userButtons(user) {
  const own = user.username === identity.name && { disabled: true, title: "Only another admin can do this." };
  return [
    button("Grants…", grantsDialog.bind(null, user), { ...own }),
    button("Password…", passwordDialog.bind(null, user.username)),
    button("Delete…", deleteDialog.bind(null, user.username), { class: "danger", ...own }),
  ];
}

/** @type {(name: string, ...rest: string[]) => string} */
const userPath = (...names) => ["v1", "users", ...names].map(encodeURIComponent).join("/");

/** @type {() => HTMLInputElement} */
const passwordInput = () => h("input", { type: "password", autocomplete: "new-password", required: true });

/** @returns {void} */
function createDialog() {
  const name = nameInput();
  name.autocomplete = "off";
  const password = passwordInput();
  const grants = grantFields([]);
  const fields = [field("Name", name, NAME_HINT), field("Password", password), grants.fields];

  changeDialog("Create a user", fields, "Create", async () => {
    const body = { username: nameIn(name), password: password.value, grants: grants.apply([]) };
    await request("POST", "v1/users", { body });
    return undefined;
  });
}

/** @type {(user: UserView) => void} */
function grantsDialog({ username, grants = [] }) {
  const { fields, apply } = grantFields(grants);
  changeDialog(`Grants of ${username}`, fields, "Save", async () => {
    /** @type {UserView} */
    const { grants: expected = [] } = await request("GET", userPath(username));
    await request("PUT", userPath(username, "grants"), { body: { grants: apply(expected), expected } });
    return undefined;
  });
}

/** @type {(name: string) => void} */
function passwordDialog(name) {
  const password = passwordInput();
  const fields = field("New password", password, "The old one stops working at once.");

  changeDialog(`Password of ${name}`, fields, "Save", async () => {
    const chosen = password.value;
    await request("PUT", userPath(name, "password"), { body: { new_password: chosen } });
    // The next request would be rejected with the old password, which signs out.
    if (name === identity.name && authorization()?.startsWith("Basic "))
      remember(`Basic ${toBase64(`${name}:${chosen}`)}`);
    return "The password is changed.";
  });
}

/** @type {(name: string) => void} */
function deleteDialog(name) {
  const effect = h("p", {}, "The user can no longer sign in or make requests. Its topics and their messages stay.");
  dangerDialog(`Delete user ${name}`, effect, "Delete the user", async () => {
    await request("DELETE", userPath(name));
    return undefined;
  });
}
