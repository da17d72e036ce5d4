// A clock that moves only while everything waits. The mock timers of Node.js leave `performance.now` alone.

import timers from "node:timers/promises";

const nextRealTurn = timers.setImmediate;
/** More turns at one instant are a busy loop. */
const TURNS_MAX = 10_000;

export class Clock {
  now = 1_000_000;
  onAdvance = [];
  #waiters = new Set();

  /** Replaces the clocks and the timers of the process. */
  install(patch) {
    const sleep = async (delayMs, value, { signal } = {}) => {
      await this.wait(() => signal?.aborted, delayMs);
      signal?.throwIfAborted();
    };
    patch(performance, "now", () => this.now);
    patch(process.hrtime, "bigint", () => BigInt(Math.round(this.now * 1e6)));
    patch(timers, "setTimeout", (delayMs, ...rest) => sleep(Math.max(delayMs, 1), ...rest));
    patch(timers, "setImmediate", () => sleep(0));
    patch(globalThis, "setTimeout", this.setTimeout);
    patch(globalThis, "clearTimeout", (timer) => this.#waiters.delete(timer));
    patch(AbortSignal, "timeout", (delayMs) => {
      const controller = new AbortController();
      this.setTimeout(() => controller.abort(), delayMs);
      return controller.signal;
    });
  }

  /** As in Node.js, a delay that needs more than 31 bits is one millisecond. */
  setTimeout = (wake, delayMs) => {
    const dueAt = this.now + (delayMs >= 1 && delayMs < 2 ** 31 ? delayMs : 1);
    const timer = { wake, dueAt, hasRef: () => true, unref: () => timer };
    this.#waiters.add(timer);
    return timer;
  };

  wait(condition, timeoutMs = Infinity) {
    return new Promise((wake) => this.#waiters.add({ wake, condition, dueAt: this.now + timeoutMs }));
  }

  /** With a stride, the timers are late by up to that much. */
  async run(until, strideMs = 0) {
    for (;;) {
      await this.#takeTurns();
      if (this.now >= until) return;
      const dueAt = Math.min(...this.#waiters.values().map(({ dueAt }) => dueAt));
      this.now = Math.min(Math.max(dueAt, this.now + strideMs), until);
      for (const listener of this.onAdvance) listener();
    }
  }

  async #takeTurns() {
    for (let turn = 0; turn < TURNS_MAX; turn++) {
      await nextRealTurn();
      const waiter = this.#waiters.values().find(({ condition, dueAt }) => this.now >= dueAt || condition?.());
      if (!waiter) return;
      this.#waiters.delete(waiter);
      waiter.wake();
    }
    throw new Error("the worker is in a busy loop");
  }
}
