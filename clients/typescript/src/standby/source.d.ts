/** `thread.ts` and its imports as one script, which needs no file and so survives any bundler. The build writes it. */
export const THREAD_SOURCE: string;
