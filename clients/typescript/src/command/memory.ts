/** The resident memory of a process. */

import { existsSync, readFileSync } from "node:fs";

/** Whether the parent can measure a child, even a blocked one. Otherwise each child reports its own memory. */
export const CAN_READ_MEMORY = existsSync("/proc/self/status");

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
