/** Keeps `--dev` away from every broker but the local one. */

import { DEFAULT_URL } from "../../nodes.js";
import { UsageError } from "../arguments.js";

export function checkAddress(urls: readonly string[], origin: string): void {
  if (urls.every((url) => url.replace("//localhost:", "//127.0.0.1:") === DEFAULT_URL)) return;
  throw new UsageError(`--dev works only with ${DEFAULT_URL}, but ${origin} names ${urls.join()}; remove one of them`);
}
