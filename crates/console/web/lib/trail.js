// Remembers from which address each page of a list was reached, because the API's tokens lead only forward.

/** @type {Map<string, string>} */
const sources = new Map();

/** The same page can have its parameters in any order. @type {(url: string) => string} */
function keyOf(url) {
  const [path = "", query] = url.split("?");
  const parameters = new URLSearchParams(query);
  parameters.sort();
  return `${path}?${parameters.toString()}`;
}

/** Call it before leaving the current page for the next. @type {(next: string) => void} */
export function turnTo(next) {
  sources.set(keyOf(next), location.hash);
}

/** The address of the page before the current one, if this tab has come from it. @type {() => string | false} */
export const previousPage = () => sources.get(keyOf(location.hash)) ?? false;
