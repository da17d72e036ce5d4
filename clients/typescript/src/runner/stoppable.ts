/** The signal of an attempt. */

import type { LeaseLostError } from "../errors.js";

export class Stoppable {
  /** Why it was told to stop. */
  stopReason: LeaseLostError | undefined;
  /** Created on demand, because it costs more than all the rest of a short job. */
  #controller: AbortController | undefined;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.stopReason) this.#controller.abort(this.stopReason);
    return this.#controller.signal;
  }

  protected stop(reason: LeaseLostError): void {
    this.stopReason = reason;
    this.#controller?.abort(reason);
  }
}
