/** Finds and kills the programs of a child, which leads a session. One that starts its own is a daemon. */

import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { HAS_GROUPS, killGroup } from "./system.js";

/** Kills a child with its programs, and waits for their end. Without `/proc`, it finds only its process group. */
export async function endSession(leader: number): Promise<void> {
  if (!HAS_GROUPS) return;
  killGroup(leader);
  await endPrograms(leader);
}

/**
 * Kills the selected programs with their descendants, and waits for their end. Returns whether there were any.
 *
 * @param selects Returns nothing for a process about which it must be asked again.
 */
export async function endPrograms(
  leader: number,
  selects: (pid: number) => boolean | undefined = () => true,
): Promise<boolean> {
  let hasKilled = false;
  for (let round = 0; round < ROUNDS_MAX; round++) {
    const parents = parentsInSession(leader);
    const pids = [...parents.keys()];
    const answers = pids.map(selects);
    const selected = new Set(pids.filter((_, index) => answers[index]));
    // The loop also visits what it adds.
    for (const ancestor of selected) for (const [pid, parent] of parents) if (parent === ancestor) selected.add(pid);

    const killed = [...selected].filter(kill);
    if (killed.length === 0 && !answers.includes(undefined)) break;
    hasKilled ||= killed.length > 0;
    await sleep(ROUND_PAUSE_MS);
  }
  return hasKilled;
}

/** Whether a process has started with `NAME=VALUE`. That is unknown while it loads a program or exits. */
export function hasVariable(pid: number, entry: string): boolean | undefined {
  try {
    // Only an environment that is empty after the command line has appeared is really empty.
    let environment = read(pid, "environ");
    if (!environment && !read(pid, "cmdline")) return undefined;
    environment ||= read(pid, "environ");
    return environment.split("\0").includes(entry);
  } catch {
    return false;
  }
}

/** The parent of each live process of a session, except its leader. */
function parentsInSession(leader: number): Map<number, number> {
  const parents = new Map<number, number>();
  for (const pid of listProcesses()) {
    try {
      const stat = read(pid, "stat");
      const [state, parent, , session] = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
      if (pid !== leader && Number(session) === leader && state !== "Z") parents.set(pid, Number(parent));
    } catch {
      // It has ended.
    }
  }
  return parents;
}

function listProcesses(): number[] {
  try {
    // The `/proc` of another pid namespace has other numbers.
    if (readlinkSync("/proc/self") !== String(process.pid)) return [];
    return readdirSync("/proc").map(Number).filter(Number.isInteger);
  } catch {
    return [];
  }
}

function read(pid: number, file: string): string {
  return readFileSync(`/proc/${pid}/${file}`, "latin1");
}

function kill(pid: number): boolean {
  try {
    return process.kill(pid, "SIGKILL");
  } catch {
    return false;
  }
}

/** A killed process runs no more code, so there is no need to wait long for one that is stuck in the kernel. */
const ROUNDS_MAX = 200;
const ROUND_PAUSE_MS = 10;
