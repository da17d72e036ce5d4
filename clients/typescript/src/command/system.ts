/** Measures and kills processes, as far as the operating system allows. */

import { existsSync, readFileSync } from "node:fs";

/** Whether the parent can measure a child, even a blocked one. Otherwise each child reports its own memory. */
export const CAN_READ_MEMORY = existsSync("/proc/self/status");

export const HAS_GROUPS = process.platform !== "win32";

/** Kills a child of the command with most of its programs. Unlike `endSession`, it does not wait. */
export function killGroup(pid: number): void {
  try {
    // The id 0 would mean the caller's own group.
    if (pid > 0) process.kill(HAS_GROUPS ? -pid : pid, "SIGKILL");
  } catch {
    // They have all ended.
  }
}

/** Returns nothing if the process has ended. */
export function readResidentBytes(pid: number): number | undefined {
  try {
    const [, kibibytes] = /^VmRSS:\s*(\d+) kB/m.exec(readFileSync(`/proc/${pid}/status`, "latin1")) ?? [];
    return kibibytes === undefined ? undefined : Number(kibibytes) * 1024;
  } catch {
    return undefined;
  }
}

export function formatBytes(bytes: number): string {
  return `${Math.round(bytes / 2 ** 20)} MiB`;
}
