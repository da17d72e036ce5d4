/** A store in a directory. */

import { randomUUID } from "node:crypto";
import { mkdir, open, readFile, rename, rm, stat } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

import type { SystemError } from "../../request.js";
import type { Store } from "./codec.js";

/** Keeps each value in a file. Every producer and worker must see the same directory, which is created if needed. */
export function directoryStore(directory: string | URL): Store {
  if (!directory) throw new TypeError("expected the path of a directory");
  const root = resolve(typeof directory === "string" ? directory : fileURLToPath(directory));

  function locate(path: string): string {
    if (/^([\w-][\w.-]*\/)*[\w-][\w.-]*\/?$/.test(path)) return join(root, path);
    throw new RangeError(`${JSON.stringify(path)} is no path in a store`);
  }

  /** No erasure removes the root, so without it, a missing value may still exist. */
  async function checkRoot(): Promise<void> {
    if (await stat(root).catch(ignoreAbsence)) return;
    throw new Error(`the directory ${root} is absent; mount its volume, or create it if nothing was ever stored`);
  }

  return {
    async put(path, bytes) {
      const file = locate(path);
      const created = await mkdir(dirname(file), { recursive: true });
      // It is beside the file, so that an erasure also covers what a crash has left behind.
      const temporary = `${file}.${randomUUID()}.tmp`;
      try {
        await writeDurably(temporary, bytes);
        await rename(temporary, file);
      } catch (error) {
        await rm(temporary, { force: true });
        throw error;
      }

      // Another process may have created a directory, and not yet synced its parent.
      const top = created !== undefined && created.length <= root.length ? dirname(created) : root;
      for (let inner = file; inner.length > top.length; inner = dirname(inner)) await sync(dirname(inner));
    },

    async get(path) {
      const bytes = await readFile(locate(path)).catch(ignoreAbsence);
      if (!bytes) await checkRoot();
      return bytes;
    },

    async erase(prefix) {
      const erased = locate(prefix);
      await rm(erased, { recursive: true, force: true, maxRetries: 3 });
      await sync(dirname(erased)).catch(ignoreAbsence);
      await checkRoot();
    },
  };
}

async function writeDurably(file: string, bytes: Uint8Array): Promise<void> {
  const handle = await open(file, "wx");
  try {
    await handle.writeFile(bytes);
    await handle.sync();
  } finally {
    await handle.close();
  }
}

async function sync(directory: string): Promise<void> {
  // Windows cannot sync a directory.
  if (process.platform === "win32") return;
  const handle = await open(directory);
  await handle.sync().finally(() => handle.close());
}

function ignoreAbsence(error: unknown): undefined {
  if ((error as SystemError).code === "ENOENT") return undefined;
  throw error;
}
