/** Timeouts that do not mistake a blocked event loop for a slow peer. */

/**
 * After a block, Node.js runs the overdue timers before it reads the sockets. So a timeout that fires late waits as long
 * again, for the loop to read what has arrived.
 */
export class Timeout {
  readonly #expire: () => void;
  #timer: NodeJS.Timeout | undefined;
  #extensionsLeft: number;

  /** A limit that `setTimeout` cannot hold, such as `Infinity`, never expires. */
  constructor(limitMs: number, expire: () => void, { extensions = EXTENSIONS_MAX } = {}) {
    this.#expire = expire;
    this.#extensionsLeft = extensions;
    if (limitMs < 2 ** 31) this.#wait(Math.max(limitMs, 0), { mustExtend: true });
  }

  clear(): void {
    clearTimeout(this.#timer);
  }

  /** Lets the process end before the timeout. */
  unref(): this {
    this.#timer?.unref();
    return this;
  }

  /** Even a punctual timer may directly follow a block, so the first one is always extended. */
  #wait(delayMs: number, { mustExtend }: { mustExtend: boolean }): void {
    const dueAt = performance.now() + delayMs;
    const hasRef = this.#timer?.hasRef() ?? true;

    this.#timer = setTimeout(() => {
      const lateMs = Math.max(performance.now() - dueAt, 0);
      if ((mustExtend || lateMs > PUNCTUAL_MS) && this.#extensionsLeft-- > 0) {
        this.#wait(Math.min(lateMs, EXTENSION_MAX_MS), { mustExtend: false });
      } else {
        this.#expire();
      }
    }, delayMs);
    if (!hasRef) this.#timer.unref();
  }
}

/** A connection, its handshake and a response each need a turn of the loop, and each turn may be blocked. */
const EXTENSIONS_MAX = 5;
const EXTENSION_MAX_MS = 1000;
const PUNCTUAL_MS = 10;
