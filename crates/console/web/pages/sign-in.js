// Asks for a token or a password, if the node requires credentials, and keeps their grants current.

import { failure, form, submitButton } from "../components/form.js";
import { brand } from "../components/header.js";
import { button, field } from "../components/widgets.js";
import { ApiError, request } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { live, POLL_MS } from "../lib/live.js";
import { authorization, identity, remember, takeExpiry } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Identity } from "#api" */

const EXPIRED = "You were signed out, because the node no longer accepts your token or password.";

/** Returns once `identity` describes the user. @returns {Promise<void>} */
export async function signIn() {
  const reason = takeExpiry() && h("p", { class: "notice warn", role: "alert" }, EXPIRED);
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
    ask("Token", resolve, reason);
  });
}

/**
 * Updates `identity` when the user's grants change, and then calls `redraw`. That waits while it would discard input.
 * @type {(redraw: () => void) => void}
 */
export function followGrants(redraw) {
  if (!authorization()) return;

  const grantsOf = (/** @type {Identity} */ { admin, grants }) => JSON.stringify([admin, grants]);
  let drawn = grantsOf(identity);
  /** @type {(current: Identity) => undefined} */
  const follow = (current) => {
    Object.assign(identity, current);
    if (grantsOf(current) === drawn || document.querySelector("dialog[open], .settings .badge.warn")) return;
    drawn = grantsOf(current);
    redraw();
  };
  live(new AbortController().signal, (reader) => reader.get("v1/whoami"), follow);
}

/** @type {(method: string, done: (value: undefined) => void, reason: Child) => void} */
function ask(method, done, reason) {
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
    button(label, ask.bind(null, label, done, reason), { "aria-pressed": String(label === method) }),
  );
  show("Sign in", [
    reason,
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
