/** Lets the loops of a worker wait for its state. */

import { Timeout } from "../timeout.js";

/** Call `check` after each change of the state that the conditions read. */
export class Conditions {
  readonly #waiters = new Map<() => boolean, () => void>();

  check(): void {
    for (const [condition, wake] of this.#waiters) if (condition()) wake();
  }

  /** Resolves when the condition holds, or after the timeout. */
  async until(condition: () => boolean, timeoutMs = Infinity, options?: { extensions: number }): Promise<void> {
    if (condition()) return;
    let timeout: Timeout | undefined;
    await new Promise<void>((resolve) => {
      timeout = new Timeout(timeoutMs, resolve, options);
      this.#waiters.set(condition, resolve);
    });
    timeout?.clear();
    this.#waiters.delete(condition);
  }
}
