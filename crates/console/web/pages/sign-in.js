// Asks for a token or a password, if the node requires credentials.

import { failure, form, submitButton } from "../components/form.js";
import { brand } from "../components/header.js";
import { button, field } from "../components/widgets.js";
import { ApiError, request } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { POLL_MS } from "../lib/live.js";
import { identity, remember } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */

/** Returns once `identity` describes the user. @returns {Promise<void>} */
export async function signIn() {
  for (;;) {
    try {
      Object.assign(identity, await request("GET", "v1/whoami"));
      return;
    } catch (error) {
      if (error instanceof ApiError && error.status === 401) break;
      show("Connecting", [failure(error), h("p", { class: "muted" }, "This page keeps trying.")]);
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  }
  await new Promise((resolve) => {
    ask("Token", resolve);
  });
}

/** @type {(method: string, done: (value: undefined) => void) => void} */
function ask(method, done) {
  const name = h("input", { autocomplete: "username", autocapitalize: "none", required: true });
  const secret = h("input", { type: "password", autocomplete: "current-password", required: true });
  const isToken = method === "Token";
  const submit = async () => {
    if (isToken && /[^ -~]/.test(secret.value.trim())) throw new Error("A token has only ASCII characters.");
    const login = isToken ? `Bearer ${secret.value.trim()}` : `Basic ${toBase64(`${name.value}:${secret.value}`)}`;
    try {
      Object.assign(identity, await request("GET", "v1/whoami", { login }));
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 401)) throw error;
      throw new Error(isToken ? "The node does not know this token." : "The name or password is wrong.", {
        cause: error,
      });
    }
    remember(login);
    done(undefined);
    return undefined;
  };
  const methods = ["Token", "Password"].map((label) =>
    button(label, ask.bind(null, label, done), { "aria-pressed": String(label === method) }),
  );
  show("Sign in", [
    h("div", { class: "segments", role: "group", "aria-label": "Sign in with" }, methods),
    form([!isToken && field("User name", name), field(method, secret)], submitButton("Sign in"), submit),
  ]);
  (isToken ? secret : name).focus();
}

/** @type {(title: string, content: Child) => void} */
function show(title, content) {
  document.title = `${title} · MortarMQ`;
  const box = h("div", { class: "card" }, h("h1", {}, title), content);
  document.body.replaceChildren(h("main", { class: "sign-in stack" }, brand(), box));
}
