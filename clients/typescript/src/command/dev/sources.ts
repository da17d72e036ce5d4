/**
 * Notices changes to the JavaScript and TypeScript files under the working directory.
 *
 * It compares their metadata. A recursive `fs.watch` cannot leave out a directory such as `node_modules`, and misses
 * changes in some mounts of containers.
 */

import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";

export class Sources {
  #versions = scan(".", new Map());
  #dueAt = 0;

  /** Returns the files that were changed, added or removed since the last scan, if the next one is due. */
  poll(): string[] {
    const startedAt = performance.now();
    if (startedAt < this.#dueAt) return [];

    const previous = this.#versions;
    this.#versions = scan(".", new Map());
    this.#dueAt = startedAt + Math.max(INTERVAL_MIN_MS, PAUSE_FACTOR * (performance.now() - startedAt));
    const files = new Set([...previous.keys(), ...this.#versions.keys()]);
    return [...files].filter((file) => previous.get(file) !== this.#versions.get(file)).sort();
  }
}

function scan(directory: string, versions: Map<string, string>): Map<string, string> {
  const entries = ifReadable(() => readdirSync(directory, { withFileTypes: true })) ?? [];
  if (directory !== "." && entries.some(({ name }) => MARKERS.has(name))) return versions;

  for (const entry of entries) {
    if (entry.name.startsWith(".") || SKIPPED.has(entry.name)) continue;
    const path = join(directory, entry.name);
    if (entry.isDirectory()) {
      scan(path, versions);
    } else if (/\.([cm]?[jt]s|[jt]sx)$/.test(entry.name)) {
      const status = ifReadable(() => statSync(path));
      if (status) versions.set(path, `${status.mtimeMs} ${status.size}`);
    }
  }
  return versions;
}

/** A file can vanish during a scan, or belong to another user. */
function ifReadable<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

const SKIPPED = new Set(["node_modules", "site-packages", "__pycache__"]);
/** A directory with one of these entries is an environment or a cache. */
const MARKERS = new Set(["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"]);
const INTERVAL_MIN_MS = 250;
/** In a large tree, this keeps the scans to a twentieth of one core. */
const PAUSE_FACTOR = 20;
