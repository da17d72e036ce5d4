/** Runs the same command in several processes. A child stops when its channel closes, so it never outlives its parent. */

import { fork } from "node:child_process";
import { once } from "node:events";

const CHILD_VARIABLE = "MORTARMQ_WORKER_PARENT";

export const isChild = CHILD_VARIABLE in process.env;
// A task may start this command again.
Reflect.deleteProperty(process.env, CHILD_VARIABLE);

/** If one process ends, it stops the others, so that a supervisor sees the failure. Returns the exit code. */
export async function runProcesses(count: number, signal: AbortSignal): Promise<number> {
  const env = { ...process.env, [CHILD_VARIABLE]: String(process.pid) };
  const children = Array.from({ length: count }, () => fork(process.argv[1] as string, process.argv.slice(2), { env }));
  const stopAll = (): void => {
    for (const child of children) if (child.connected) child.disconnect();
  };
  signal.addEventListener("abort", stopAll);

  const exits = children.map(async (child) => {
    const [code, killedBy] = (await once(child, "exit")) as [number | null, string | null];
    if (code !== 0)
      console.error(`mortarmq-worker: process ${String(child.pid)} ended with ${String(killedBy ?? code)}`);
    stopAll();
    return code ?? 1;
  });
  return Math.max(...(await Promise.all(exits)));
}
