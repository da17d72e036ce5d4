/** The arguments with which the runtime starts another process of the command. */

import { join } from "node:path";

/** Under a launcher such as PM2, `process.argv[1]` is a file of the launcher. */
const MAIN = join(import.meta.dirname, "main.js");
const IS_INSPECTED = /--inspect(?!-port|-publish)/.test([...process.execArgv, process.env.NODE_OPTIONS].join(" "));

/** Each process gets a free port for its debugger, and prints it. */
export function commandLine(args: string[]): string[] {
  const port = IS_INSPECTED ? ["--inspect-port=0"] : [];
  return [...process.execArgv, ...port, MAIN, ...args];
}
