/** The arguments of `mortarmq-worker`. */

import { parseArgs } from "node:util";

export const USAGE = `Usage: mortarmq-worker FILE [OPTIONS]

Runs the jobs of the App that FILE exports. On SIGTERM or SIGINT, it finishes the running jobs and exits.
A second signal ends it at once.

  --concurrency N   Jobs that run at once in each process (default: 8, or 1 with several processes)
  --task NAME       Serve only this task; can be repeated (default: all)
  --processes N     Worker processes, for tasks that compute (default: 1)
  --grace-ms N      Time for running jobs to finish after a signal (default: 25000)
  --help            Show this text`;

/** A mistake in the command line, which needs no stack trace. */
export class UsageError extends Error {}

export interface Arguments {
  file: string;
  processes: number;
  concurrency: number | undefined;
  tasks: string[] | undefined;
  graceMs: number | undefined;
}

export function parseArguments(args: string[]): Arguments | "help" {
  const { values, positionals } = parseFlags(args);
  if (values.help) return "help";

  const [file] = positionals;
  if (file === undefined || positionals.length > 1) throw new UsageError(`expected one FILE\n\n${USAGE}`);
  const processes = integer("--processes", values.processes, 1) ?? 1;

  return {
    file,
    processes,
    // A process computes one job at a time, so it would keep further ones from idle processes.
    concurrency: integer("--concurrency", values.concurrency, 1) ?? (processes > 1 ? 1 : undefined),
    tasks: values.task,
    graceMs: integer("--grace-ms", values["grace-ms"], 0),
  };
}

function parseFlags(args: string[]): ReturnType<typeof parseArgs<typeof SYNTAX>> {
  try {
    return parseArgs({ ...SYNTAX, args });
  } catch (error) {
    throw new UsageError(`${(error as Error).message}\n\n${USAGE}`);
  }
}

function integer(flag: string, text: string | undefined, least: number): number | undefined {
  if (text === undefined) return undefined;
  if (/^\d+$/.test(text) && Number(text) >= least) return Number(text);
  throw new UsageError(`${flag} must be an integer of at least ${least}, not ${JSON.stringify(text)}`);
}

const SYNTAX = {
  allowPositionals: true,
  options: {
    concurrency: { type: "string" },
    task: { type: "string", multiple: true },
    processes: { type: "string" },
    "grace-ms": { type: "string" },
    help: { type: "boolean", short: "h" },
  },
} as const;
