// Builds and updates elements. A string always becomes a text node, so nothing that a user wrote is parsed as markup.

/** @typedef {Node | string | false | null | undefined | Children} Child */
/** @typedef {Child[]} Children */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => unknown)>} Attributes */

/**
 * Creates an HTML element. A function becomes an event handler, and `false` or `undefined` omits an attribute or child.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {Children} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes} attributes
 * @param {Children} children
 * @returns {SVGElement}
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Makes an element's content equal to `children`, changing only what differs, so that focus, selection and scrolling
 * survive a refresh. An element is reused only for one with the same tag and `data-key`.
 * @param {Element} parent
 * @param {Children} children
 * @returns {void}
 */
export function update(parent, ...children) {
  const wanted = nodes(children);
  wanted.forEach((next, index) => {
    // Removing the rows above a surviving one keeps its focus, which moving or replacing it would not.
    if (next instanceof Element && next.hasAttribute("data-key")) {
      const rest = [...parent.childNodes].slice(index);
      const gone = rest.findIndex((node) => node instanceof Element && isReusable(node, next));
      for (const node of rest.slice(0, Math.max(gone, 0))) node.remove();
    }
    const current = parent.childNodes[index];
    if (!current) {
      parent.append(next);
    } else if (current instanceof Text && next instanceof Text) {
      if (current.data !== next.data) current.data = next.data;
    } else if (current instanceof Element && next instanceof Element && isReusable(current, next)) {
      patch(current, next);
    } else {
      current.replaceWith(next);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @type {(current: Element, next: Element) => boolean} */
const isReusable = (current, next) =>
  current.tagName === next.tagName && current.getAttribute("data-key") === next.getAttribute("data-key");

/** @type {(current: Element, next: Element) => void} */
function patch(current, next) {
  for (const name of current.getAttributeNames()) {
    // The user opens and closes a `details` element.
    if (!next.hasAttribute(name) && name !== "open") current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  // Once the user has clicked a checkbox, it no longer follows its attribute.
  if (current instanceof HTMLInputElement && next instanceof HTMLInputElement) current.checked = next.checked;
  for (const name of ["onclick", "onchange", "onsubmit"]) Reflect.set(current, name, Reflect.get(next, name));
  update(current, ...next.childNodes);
}

/** @type {<E extends Element>(element: E, attributes: Attributes, children: Children) => E} */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== false && value !== undefined) element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const node of nodes(children)) element.append(node);
  return element;
}

/** @type {(children: Children) => Node[]} */
function nodes(children) {
  return children.flatMap((child) => {
    if (Array.isArray(child)) return nodes(child);
    if (!child) return [];
    return typeof child === "string" ? new Text(child) : child;
  });
}
