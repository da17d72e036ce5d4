/** The programs that the attempts of a child have started. */

import childProcess, { ChildProcess, type SpawnOptions } from "node:child_process";
import { syncBuiltinESMExports } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

import type { Attempt, Programs } from "../runner/attempt.js";
import { endPrograms, hasVariable } from "./sessions.js";

/** A variable marks their environment, so that a descendant is found even after its parent has ended. */
class MarkedPrograms implements Programs {
  readonly mark: string;
  /** Those that are alive. A program can overwrite its environment, and only Linux shows that. */
  readonly #children = new Set<ChildProcess>();
  readonly #onKill: () => void;
  #areDue = false;

  constructor(serial: number, onKill: () => void) {
    this.mark = String(serial);
    this.#onKill = onKill;
  }

  add(child: ChildProcess): void {
    this.#children.add(child);
    child.once("exit", () => this.#children.delete(child));
  }

  async end(): Promise<void> {
    // A program may be handling a signal. If that was meant for the whole worker, the parent now learns of it too.
    if (!this.#areDue) await sleep(LINGER_MS);
    await this.kill();
  }

  async kill(): Promise<void> {
    this.#areDue = true;
    const children = [...this.#children].map(({ pid }) => pid);
    const selects = (pid: number): boolean | undefined =>
      children.includes(pid) || hasVariable(pid, `${VARIABLE}=${this.mark}`);
    if (await endPrograms(process.pid, selects)) this.#onKill();

    // Without `/proc`, only these are known.
    for (const child of this.#children) child.kill("SIGKILL");
  }
}

/**
 * Gives `programs` to each attempt that starts one through `node:child_process`.
 *
 * @param current Returns the attempt that has started the calling code.
 */
export function trackPrograms(current: () => Attempt | undefined, onKill: () => void): void {
  const programs = (): MarkedPrograms | undefined => {
    const attempt = current();
    if (!attempt) return undefined;
    const { programs: known, serial } = attempt;
    return known instanceof MarkedPrograms ? known : (attempt.programs = new MarkedPrograms(serial, onKill));
  };

  // Every asynchronous function of the module calls this method, also in its promisified form.
  const prototype = ChildProcess.prototype as unknown as { spawn: (this: ChildProcess, options: Spawn) => unknown };
  const { spawn } = prototype;
  prototype.spawn = function (options) {
    const own = options.detached ? undefined : programs();
    if (!own) return spawn.call(this, options);

    const result = spawn.call(this, markSpawn(options, own.mark));
    if (this.pid !== undefined) own.add(this);
    return result;
  };

  for (const name of ["spawnSync", "execSync", "execFileSync"] as const) {
    const run = childProcess[name] as (...args: unknown[]) => never;
    childProcess[name] = (...args: unknown[]) => {
      const own = programs();
      return run(...(own ? markArguments(args, own.mark) : args));
    };
  }
  syncBuiltinESMExports();
}

interface Spawn {
  detached?: boolean;
  envPairs?: string[];
  [key: symbol]: object;
}

/** Node.js and Deno pass the environment as `envPairs`, and Bun under a symbol. */
function markSpawn(options: Spawn, mark: string): Spawn {
  const bunEnv = Object.getOwnPropertySymbols(options).find(({ description }) => description === "bunEnv");
  if (bunEnv) return { ...options, [bunEnv]: { ...options[bunEnv], [VARIABLE]: mark } };

  const others = options.envPairs?.filter((entry) => !entry.startsWith(`${VARIABLE}=`));
  return { ...options, envPairs: others?.concat(`${VARIABLE}=${mark}`) };
}

/** The options follow the command, or its arguments if it has any. */
function markArguments([command, ...rest]: unknown[], mark: string): unknown[] {
  const index = Array.isArray(rest[0]) || (!rest[0] && rest[1]) ? 1 : 0;
  const options = (rest[index] ?? {}) as SpawnOptions;
  rest[index] = { ...options, env: { ...(options.env ?? process.env), [VARIABLE]: mark } };
  return [command, ...rest];
}

const VARIABLE = "_MORTARMQ_ATTEMPT";
const LINGER_MS = 250;
