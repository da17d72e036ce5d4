/** Reads from V8's asynchronous stack trace which code is waiting for the caller. */

/** Each calls a function under a frame that `isUnder` finds. They are methods, whose names a minifier keeps. */
export const frames = {
  async awaitFunctionOfStep(call: () => unknown): Promise<unknown> {
    return await call();
  },
  async awaitRoundOfLoop(call: () => unknown): Promise<unknown> {
    return await call();
  },
};

/** Whether such a function has called the caller, or awaits it. A callback or a race that is decided ends the trace. */
export function isUnder(frame: keyof typeof frames): boolean {
  return currentStack().includes(frame);
}

export function currentStack(): string {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  const { stack } = new Error();
  Reflect.set(Error, "stackTraceLimit", limit);
  return String(stack);
}

const FRAMES_MAX = 100;
