/** The arguments of `mortarmq-worker`. */

import { parseArgs } from "node:util";

export const USAGE = `Usage: mortarmq-worker FILE [OPTIONS]

Runs the jobs of the App that FILE exports. On SIGTERM or SIGINT, it finishes the running jobs and exits.
A second signal ends it at once.

  --dev               Start a local broker if none runs, and restart when the source changes
  --concurrency N     Jobs that run at once in each process (default: 8, or 1 with several processes)
  --task NAME         Serve only this task; can be repeated (default: all)
  --processes N       Worker processes, for tasks that compute (default: 1)
  --grace-ms N        Time for running jobs to finish after a signal, or before their process is killed (default: 25000)
  --max-jobs N        Replace a process after this many jobs (default: no limit)
  --max-memory SIZE   Replace a process whose resident memory is above a size such as 512MiB (default: no limit)
  --health-port PORT  Answer /healthz and /readyz on this port of all interfaces
  --exit-when-idle SECONDS
                      Exit with status 0 after this long without a job (default: never)
  --no-lease-ahead    Lease even short jobs only for free slots
  --help              Show this text`;

/** A mistake in the command line, which needs no stack trace. */
export class UsageError extends Error {}

/** Any other failure of the command that needs no stack trace. */
export class WorkerError extends Error {}

export interface Arguments {
  file: string;
  dev: boolean;
  processes: number;
  concurrency: number | undefined;
  tasks: string[] | undefined;
  graceMs: number | undefined;
  maxJobs: number | undefined;
  maxMemoryBytes: number | undefined;
  healthPort: number | undefined;
  exitWhenIdleMs: number | undefined;
  leaseAhead: boolean;
}

export function parseArguments(args: string[]): Arguments | "help" {
  const { values, positionals } = parseFlags(args);
  if (values.help) return "help";

  const [file] = positionals;
  if (file === undefined || positionals.length > 1) throw new UsageError(`expected one FILE\n\n${USAGE}`);
  const processes = integer("--processes", values.processes, 1) ?? 1;
  const healthPort = integer("--health-port", values["health-port"], 0);
  if (healthPort !== undefined && healthPort > 65535) throw new UsageError("--health-port must be at most 65535");
  const exitWhenIdleMs = secondsAsMs("--exit-when-idle", values["exit-when-idle"]);
  if (exitWhenIdleMs && values.dev) {
    throw new UsageError("--exit-when-idle cannot be combined with --dev, which waits for changes to the source");
  }

  return {
    file,
    dev: values.dev ?? false,
    processes,
    // A process computes one job at a time, so it would keep further ones from idle processes.
    concurrency: integer("--concurrency", values.concurrency, 1) ?? (processes > 1 ? 1 : undefined),
    tasks: values.task,
    graceMs: integer("--grace-ms", values["grace-ms"], 0),
    maxJobs: integer("--max-jobs", values["max-jobs"], 1),
    maxMemoryBytes: size("--max-memory", values["max-memory"]),
    healthPort,
    exitWhenIdleMs,
    leaseAhead: !values["no-lease-ahead"],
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

function secondsAsMs(flag: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  const ms = /^\d+(\.\d+)?$/.test(text) ? 1000 * Number(text) : NaN;
  if (ms > 0 && ms < Infinity) return ms;
  throw new UsageError(`${flag} must be a number of seconds above 0, not ${JSON.stringify(text)}`);
}

/** A bare number is refused, because other workers read it as bytes, as KiB or as MiB. */
function size(flag: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  const [, count, unit = ""] = /^(\d+(?:\.\d+)?) ?([a-z]+)$/.exec(text.toLowerCase()) ?? [];
  const bytes = Number(count) * (UNITS.get(unit) ?? NaN);
  if (bytes >= 1) return bytes;
  throw new UsageError(`${flag} must be a size with a unit, such as 512MiB or 2GB, not ${JSON.stringify(text)}`);
}

const UNITS = new Map(
  Object.entries({ b: 1, kb: 1e3, mb: 1e6, gb: 1e9, tb: 1e12, kib: 2 ** 10, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40 }),
);

const SYNTAX = {
  allowPositionals: true,
  options: {
    dev: { type: "boolean" },
    concurrency: { type: "string" },
    task: { type: "string", multiple: true },
    processes: { type: "string" },
    "grace-ms": { type: "string" },
    "max-jobs": { type: "string" },
    "max-memory": { type: "string" },
    "health-port": { type: "string" },
    "exit-when-idle": { type: "string" },
    "no-lease-ahead": { type: "boolean" },
    help: { type: "boolean", short: "h" },
  },
} as const;
