// The fields of a user's grants, and how their edits apply to grants that someone else may have changed.

import { select } from "../components/form.js";
import { field } from "../components/widgets.js";
import { h } from "../lib/dom.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Action, Grant } from "#api" */

/** The grants that take patterns. @type {[Action, string, string][]} */
const ACTIONS = [
  ["produce", "Produce", "Names or prefixes, separated by spaces, such as: orders emails.* @shop:*"],
  ["read", "Read", "Allows reading messages, jobs and errors, without changing any."],
  ["consume", "Consume", "Also allows reading, and changing jobs."],
  ["create", "Create", "Allows creating topics and exchanges."],
];

/** @type {(grants: Grant[], action: Action) => Set<string>} */
const patternsOf = (grants, action) =>
  new Set(grants.flatMap((grant) => (grant.action === action ? (grant.patterns ?? []) : [])));

/** @type {(grants: Grant[]) => string} */
const adminChoice = (grants) => (grants.some(({ action }) => action === "admin") ? "yes" : "no");

/**
 * `apply` returns the current grants, with what the user has added to `shown` and without what the user has removed.
 * @type {(shown: Grant[]) => { fields: Child, apply: (current: Grant[]) => Grant[] }}
 */
export function grantFields(shown) {
  const rows = ACTIONS.map(([action, label, hint]) => {
    const before = patternsOf(shown, action);
    const input = h("input", { autocapitalize: "none", spellcheck: "false", value: [...before].join(" ") });
    return { action, before, input, element: field(label, input, hint) };
  });
  const admin = select({ no: "No", yes: "Yes: everything, on all topics" }, adminChoice(shown));

  /** @type {(current: Grant[]) => Grant[]} */
  const apply = (current) => {
    const choice = admin.value === adminChoice(shown) ? adminChoice(current) : admin.value;
    /** @type {Grant[]} */
    const grants = choice === "yes" ? [{ action: "admin" }] : [];
    for (const { action, before, input } of rows) {
      const after = new Set(input.value.match(/[^\s,]+/g));
      const kept = [...patternsOf(current, action)].filter((pattern) => after.has(pattern) || !before.has(pattern));
      const patterns = new Set([...kept, ...[...after].filter((pattern) => !before.has(pattern))]);
      if (patterns.size > 0) grants.push({ action, patterns: [...patterns] });
    }
    return grants;
  };
  return {
    fields: [rows.map(({ element }) => element), field("Admin", admin, "Only the root user can give it.")],
    apply,
  };
}
