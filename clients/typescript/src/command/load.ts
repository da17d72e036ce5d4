/** Finds the app that a file exports. */

import { existsSync } from "node:fs";
import { pathToFileURL } from "node:url";

import { kindOf } from "../checks.js";
import type { App } from "../tasks/app.js";
import { UsageError } from "./arguments.js";

export async function loadApp(file: string): Promise<App> {
  const exported = await load(file);

  // The exports of a CommonJS module are the properties of its default export.
  const candidates = [...Object.values(exported), ...Object.values<unknown>(exported.default ?? {})];
  const apps = [...new Set(candidates.filter((value): value is App => kindOf(value) === "MortarMQApp"))];

  if (apps.length > 1) throw new UsageError(`${file} exports ${apps.length} apps; export only the one to run`);
  if (!apps[0]) throw new UsageError(`${file} exports no App; add \`export const app = new App()\``);
  return apps[0];
}

async function load(file: string): Promise<{ default?: Record<string, unknown> }> {
  if (!existsSync(file)) throw new UsageError(`the file ${file} does not exist`);

  try {
    return (await import(pathToFileURL(file).href)) as { default?: Record<string, unknown> };
  } catch (error) {
    const { code = "", message } = Object(error) as NodeJS.ErrnoException;
    if (!TYPESCRIPT_ERRORS.includes(code) || !/\.[cm]?tsx?$/.test(file)) throw error;

    throw new UsageError(
      `Node.js cannot load ${file}: ${message}\n` +
        "Pass the compiled .js file, or install tsx and run:\n\n" +
        `  NODE_OPTIONS="--import tsx" node_modules/.bin/mortarmq-worker ${file}`,
    );
  }
}

/** Node.js only strips types. It loads no JSX, and no syntax that needs compiling, such as an enum. */
const TYPESCRIPT_ERRORS = ["ERR_UNKNOWN_FILE_EXTENSION", "ERR_UNSUPPORTED_TYPESCRIPT_SYNTAX"];
