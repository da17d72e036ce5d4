/**
 * Saves which steps have overtaken one that is still at work, so that it loses its race in every later run too.
 *
 * Saving each open step again at every overtake would make a large pool expensive, so they share one further value.
 */

import { randomUUID } from "node:crypto";

import type { SavedValues } from "./saved/index.js";
import { hiddenName } from "./saved/names.js";
import type { Order, Turn, Turns } from "./turns.js";

export class Overtakes {
  readonly #saved: SavedValues;
  readonly #turns: Turns;
  readonly #startedAt = performance.now();
  /**
   * The shared value for each prefix of names, and the step that it has. Its name differs in each run, because a run
   * that is still catching up must not replace the value of an earlier one.
   */
  readonly #latest = new Map<string, { name: string; overtaker?: Turn }>();

  constructor(saved: SavedValues, turns: Turns) {
    this.#saved = saved;
    this.#turns = turns;
  }

  /** @param save Sets the step's own value. */
  watch(turn: Turn, save: (order: Order) => void): void {
    turn.onOvertaken = (overtaker) => {
      if (this.#turns.isHeld(turn)) return;
      const latest = this.#latest.getOrInsertComputed(turn.prefix, (prefix) => ({
        name: hiddenName(prefix + randomUUID(), "order"),
      }));

      if (!turn.onDeferred) {
        save({ ...turn.order, number: undefined, latest: latest.name });
        // A later run must not hold a failed step for those that have begun after its end.
        turn.onDeferred = () => {
          save({ ...turn.order, number: undefined });
        };
      }
      if (latest.overtaker === overtaker) return;
      latest.overtaker = overtaker;
      this.#saved.set(latest.name, { begun: [overtaker.name], ms: Math.ceil(performance.now() - this.#startedAt) });
    };
  }

  /** As `watch`, with the order under a name of its own. Returns the order of an earlier run. */
  async watchApart(turn: Turn, own?: Order): Promise<Order | undefined> {
    const name = hiddenName(turn.name, "order");
    await this.#saved.fetch(name);
    turn.saved = await this.resolve(own ?? (this.#saved.get(name) as Order | undefined));
    this.watch(turn, (later) => {
      this.#saved.set(name, later);
    });
    return turn.saved;
  }

  /** Completes an order that `watch` has saved. */
  async resolve(order: Order | undefined): Promise<Order | undefined> {
    if (!order?.latest) return order;
    await this.#saved.fetch(order.latest);
    const { begun = [], ms = order.ms } = (this.#saved.get(order.latest) ?? {}) as Order;
    return { begun: [...(order.begun ?? []), ...begun], ms };
  }
}
