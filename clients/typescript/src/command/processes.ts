/** Runs the same command in several processes. A child stops when its channel closes, so it never outlives its parent. */

import { fork, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

const CHILD_VARIABLE = "MORTARMQ_WORKER_PARENT";
const RESTART_PAUSE_MS = 1000;

export const isChild = CHILD_VARIABLE in process.env;
// A task may start this command again.
Reflect.deleteProperty(process.env, CHILD_VARIABLE);

/** Replaces a process that is killed. One that fails stops all, as its replacement would fail too. Returns the exit code. */
export async function runProcesses(count: number, signal: AbortSignal): Promise<number> {
  const env = { ...process.env, [CHILD_VARIABLE]: String(process.pid) };
  const children = new Set<ChildProcess>();
  let isStopping = false;
  const stopAll = (): void => {
    isStopping = true;
    for (const child of children) if (child.connected) child.disconnect();
  };
  signal.addEventListener("abort", stopAll);
  process.on("exit", () => {
    for (const child of children) child.kill("SIGKILL");
  });

  const isFinal = (code: number | null): boolean => isStopping || Boolean(code);
  const supervise = async (): Promise<number> => {
    while (!isStopping) {
      const child = fork(process.argv[1] as string, process.argv.slice(2), { env });
      children.add(child);
      const [code, killedBy] = (await once(child, "exit")) as [number | null, string | null];
      children.delete(child);

      const ending = `mortarmq-worker: process ${String(child.pid)} ended with ${String(killedBy ?? code)}`;
      if (isFinal(code)) {
        if (code !== 0) console.error(ending);
        stopAll();
        return code ?? 1;
      }
      console.error(`${ending}, and is replaced`);
      await sleep(RESTART_PAUSE_MS);
    }
    return 0;
  };
  return Math.max(...(await Promise.all(Array.from({ length: count }, supervise))));
}
