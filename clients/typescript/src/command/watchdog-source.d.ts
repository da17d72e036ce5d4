/** `watchdog.ts` and its imports as one script, because a thread cannot load a file from Yarn's zip. The build writes it. */
export const WATCHDOG_SOURCE: string;
