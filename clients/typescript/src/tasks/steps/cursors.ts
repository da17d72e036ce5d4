/**
 * Notices a step that is replayed for another position of a cursor, as in a loop that gives each page the same name.
 *
 * No run of such a loop uses the name twice if each page ends in a sleep. A step that merely follows `load` is replayed
 * in the same way, so a refusal also needs an input that differs.
 */

import { types } from "node:util";

import { kindOf } from "../../checks.js";
import { canonical, sha256 } from "../key.js";
import { isPlain, valuesOf } from "./captures.js";
import { Refusal } from "./refusal.js";
import { withExtra, type Digests, type Form } from "./saved/index.js";

export class Cursors {
  /** The digest of each cursor that this run has loaded, and has not saved since. */
  readonly unsaved = new Map<string, string>();
  readonly #loaded = new Set<string>();

  load(name: string, value: unknown): void {
    if (this.#loaded.has(name)) return;
    this.#loaded.add(name);
    this.unsaved.set(name, digest(canonical(value ?? null)));
  }

  digestsOf(variables: readonly [name: string, value: unknown][]): Digests {
    const inputs = variables.flatMap(([name, value]) => {
      const text = outline(value);
      return text ? [[name, digest(text)] as const] : [];
    });
    return { cursors: Object.fromEntries([...this.unsaved].slice(-CURSORS_MAX)), inputs: Object.fromEntries(inputs) };
  }

  /** Follows the step's function, which may have moved a cursor itself to mark its own progress. */
  addTo(form: Form, digests: Digests | undefined): Form {
    if (!digests || Object.keys(digests.inputs).length === 0) return form;
    const cursors = Object.entries(digests.cursors).filter(([name]) => this.unsaved.has(name));
    if (cursors.length === 0) return form;
    return withExtra(form, { digests: { ...digests, cursors: Object.fromEntries(cursors) } });
  }
}

export function checkReplay(name: string, saved: Digests, current: Digests): void {
  const cursor = findDifference(saved.cursors, current.cursors);
  const variable = findDifference(saved.inputs, current.inputs);
  if (cursor === undefined || variable === undefined) return;

  const problem = `the step "${name}" was saved for other values of the cursor "${cursor}" and of its input "${variable}"`;
  throw new Refusal(`${problem}; put the cursor in its name, or move the step before \`load\``);
}

export function digestOfValue(value: unknown): string {
  return digest(outline(value));
}

/** The text of a scalar or a time, or of the start of a container. It is empty for any other object. */
function outline(value: unknown, depth = 0): string {
  if (types.isDate(value)) return String(value.getTime());
  if (Object(value) !== value || isTemporal(value)) return String(value);
  if (depth === DEPTH_MAX || !(Array.isArray(value) || isPlain(value))) return "";

  const keys = Array.isArray(value) ? Object.keys(value.slice(0, ITEMS_MAX)) : Object.keys(value).slice(0, ITEMS_MAX);
  return JSON.stringify(valuesOf(value, keys).map((it) => outline(it, depth + 1)));
}

function isTemporal(value: unknown): boolean {
  return !types.isProxy(value) && kindOf(value).startsWith("Temporal.");
}

function findDifference(saved: Record<string, string>, current: Record<string, string>): string | undefined {
  return Object.keys(saved).find((name) => Object.hasOwn(current, name) && current[name] !== saved[name]);
}

/** It is short, so that it cannot identify an input that is a secret. */
function digest(text: string): string {
  return sha256(text).slice(0, 6);
}

/** A step saves the digests of only the latest cursors. */
const CURSORS_MAX = 4;
const ITEMS_MAX = 10;
const DEPTH_MAX = 3;
