// Forms that call the API, and the dialogs that hold them.

import { h } from "../lib/dom.js";
import { readable } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { button, field } from "./widgets.js";

/** @import { Attributes, Child, Children } from "../lib/dom.js" */

/**
 * A form that runs `submit` once at a time, and shows its error, or its result until the next edit.
 * @param {Child} fields
 * @param {Child} actions Must include a submit button.
 * @param {() => Promise<Child>} submit
 * @returns {HTMLFormElement}
 */
export function form(fields, actions, submit) {
  const outcome = h("div", { role: "status" });
  /** @type {(event: Event) => Promise<void>} */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    outcome.replaceChildren();
    try {
      const result = await submit();
      if (result) outcome.replaceChildren(h("p", { class: "notice good" }, result));
    } catch (error) {
      outcome.replaceChildren(failure(error));
    } finally {
      element.ariaBusy = null;
    }
  };
  const element = h("form", { class: "stack", onsubmit }, fields, outcome, h("div", { class: "row actions" }, actions));
  element.oninput = () => outcome.querySelector(".good")?.remove();
  return element;
}

/**
 * Ignores the second half of a double click in all forms and dialogs, and a held Enter key. Either would repeat a fast
 * action, or press the button that has appeared in its place.
 * @returns {void}
 */
export function ignoreRepeats() {
  /** @type {(event: Event, selector: string) => void} */
  const ignore = (event, selector) => {
    if (!(event.target instanceof Element && event.target.closest(selector))) return;
    event.preventDefault();
    event.stopPropagation();
  };
  /** @type {(event: MouseEvent) => void} */
  const onclick = (event) => {
    if (event.detail > 1) ignore(event, ":is(form, dialog) button");
  };
  /** @type {(event: KeyboardEvent) => void} */
  const onkeydown = (event) => {
    if (event.repeat && event.key === "Enter") ignore(event, "button, input, select");
  };
  addEventListener("click", onclick, { capture: true });
  addEventListener("keydown", onkeydown, { capture: true });
}

/** @type {(error: unknown) => HTMLElement} */
export const failure = (error) =>
  h("p", { class: "notice bad" }, readable(error instanceof Error ? error.message : String(error)));

/** @type {(label: string) => HTMLButtonElement} */
export const submitButton = (label) => h("button", { class: "primary" }, label);

/** Closes the dialog that it is in. @type {(label: string) => HTMLButtonElement} */
export const closeButton = (label) =>
  button(label, ({ target }) => {
    if (target instanceof Element) target.closest("dialog")?.close();
  });

/**
 * Opens a modal dialog. The browser keeps the focus inside it, closes it on Escape, and then restores the focus.
 * @type {(title: string, ...content: Children) => HTMLDialogElement}
 */
export function openDialog(title, ...content) {
  const dialog = h("dialog", { "aria-label": title }, h("div", { class: "stack" }, h("h2", {}, title), content));
  dialog.addEventListener("close", () => {
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * Opens a dialog that makes one change. It then closes, unless `submit` fails or returns something to read.
 * @type {(title: string, fields: Child, verb: string, submit: () => Promise<Child>) => HTMLDialogElement}
 */
export function changeDialog(title, fields, verb, submit) {
  const close = closeButton("Close");
  const confirm = submitButton(verb);

  const run = async () => {
    const result = await submit().finally(refresh);
    confirm.disabled = true;
    if (result) close.focus();
    else dialog.close();
    return result;
  };
  const dialog = openDialog(title, form(fields, [close, confirm], run));
  return dialog;
}

/** Like `changeDialog`, for a change that cannot be undone. Enter alone does not confirm it. @type {typeof changeDialog} */
export function dangerDialog(title, fields, verb, submit) {
  const dialog = changeDialog(title, fields, verb, submit);
  const [close, confirm] = dialog.querySelectorAll("button");
  confirm?.setAttribute("class", "danger solid");
  close?.focus();
  return dialog;
}

/** The buttons whose action is in flight. A refresh would remove an attribute. @type {WeakSet<EventTarget>} */
const busy = new WeakSet();

/**
 * A button that acts at once, and opens a dialog if that fails. A double click acts only once.
 * @type {(label: string, action: () => Promise<unknown>, attributes?: Attributes) => HTMLElement}
 */
export function actionButton(label, action, attributes) {
  /** @type {(event: Event) => Promise<void>} */
  const run = async (event) => {
    const element = event.currentTarget;
    if (!element || busy.has(element) || (event instanceof MouseEvent && event.detail > 1)) return;

    busy.add(element);
    try {
      await action();
    } catch (error) {
      openDialog(label, failure(error), h("div", { class: "row actions" }, closeButton("Close")));
    }
    busy.delete(element);
    refresh();
  };
  return button(label, run, { "data-key": label, ...attributes });
}

export const NAME_HINT = "Letters, digits, dots, hyphens and underscores.";

/** @type {() => HTMLInputElement} */
export const nameInput = () => h("input", { required: true, autocapitalize: "none", spellcheck: "false" });

/** A name that will be part of a request's path. @type {(input: HTMLInputElement) => string} */
export function nameIn(input) {
  const name = input.value.trim();
  // The browser removes such a segment, so the request would go to another route.
  if (["", ".", ".."].includes(name)) throw new Error(`"${name}" is not a valid name.`);
  return name;
}

/** @type {(labels: Record<string, string>, current?: string) => HTMLSelectElement} */
export const select = (labels, current) =>
  h(
    "select",
    {},
    ...Object.entries(labels).map(([value, label]) => h("option", { value, selected: value === current }, label)),
  );

const UNITS = { 1000: "seconds", 60_000: "minutes", 3_600_000: "hours", 86_400_000: "days" };

/** A number with a choice of units. @type {(label: string, ms: number) => { element: HTMLElement, ms: () => number }} */
export function durationField(label, ms) {
  const length = Object.keys(UNITS).findLast((length) => ms > 0 && ms % Number(length) === 0) ?? "1000";
  const amount = h("input", {
    type: "number",
    min: 0,
    max: 1e8,
    step: "any",
    required: true,
    value: ms / Number(length),
  });
  const unit = select(UNITS, length);

  return {
    element: h("div", { class: "fields" }, field(label, amount), field("Unit", unit)),
    ms: () => Math.round(amount.valueAsNumber * Number(unit.value)),
  };
}
