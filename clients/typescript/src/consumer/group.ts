/** The settings of a consumer's group, which can change while it runs. */

import { ForbiddenError, NotFoundError } from "../errors.js";
import { path, type Request } from "../request.js";
import type { Group, Topic } from "../views.js";
import type { Leases } from "./leases.js";

type Send = <T>(request: Request) => Promise<T>;

export class GroupSettings {
  readonly #send: Send;
  readonly #topic: string;
  readonly #group: string;
  readonly #warn: (text: string) => void;
  #order: string | undefined;
  #settings: Group["settings"] | undefined;
  #limitsReadAt = -Infinity;

  constructor(send: Send, { topic, group }: { topic: string; group: string }, warn: (text: string) => void) {
    this.#send = send;
    this.#topic = topic;
    this.#group = group;
    this.#warn = warn;
  }

  get areLimitsStale(): boolean {
    return performance.now() > this.#limitsReadAt + LIMITS_INTERVAL_MS;
  }

  /** The name of a setting under which no message may wait in a worker. */
  get limit(): string | undefined {
    return LIMITS.find((name) => this.#settings?.[name]);
  }

  get leaseMs(): number | undefined {
    return this.#settings?.lease_ms as number | undefined;
  }

  /** Whether one response can hold several messages that must run in order. */
  get mayOrderKeys(): boolean {
    return this.#settings?.order !== "none";
  }

  async readLimits(): Promise<void> {
    const request: Request = { method: "GET", path: path(this.#topic), query: { partition: 0 } };
    try {
      this.#settings ??= (await this.#send<Topic>(request)).settings;
      Object.assign(this.#settings, (await this.read()).settings);
    } catch (error) {
      // The poll reports these errors, or creates the group with the settings of its topic.
      if (!(error instanceof ForbiddenError || error instanceof NotFoundError)) throw error;
    }
    this.#limitsReadAt = performance.now();
  }

  /** The order when it was last read. */
  get isOrdered(): boolean {
    return this.#order !== "none";
  }

  /** Whether the keys of a response suggest that the order is unknown or has changed. */
  mustReadOrder(keys: string[], leases: Leases): boolean {
    // Under key order, the leased messages of a key all come in one response.
    if (this.#order === "key") return keys.some((key) => leases.isKeyBusy(key));
    if (this.#order === "none") return new Set(keys).size < keys.length;
    return keys.length > 0;
  }

  async readOrder(): Promise<void> {
    const { group, settings } = await this.read();

    // In a fair group, keys have a purpose without an order.
    if (settings.order === "none" && this.#order !== "none" && !settings.fair) {
      const remedy = `mortarmq groups set ${this.#topic}/${group} order=key`;
      this.#warn(`the group has order=none, so messages of one key run in parallel; see \`${remedy}\``);
    }
    this.#order = String(settings.order);
  }

  read(): Promise<Group & { stale?: true }> {
    const target = path(this.#topic, "groups", this.#group || "default");
    return this.#send({ method: "GET", path: target });
  }
}

/**
 * Messages that wait in a worker would start in a burst, keep leases from idle workers, escape being superseded,
 * or overtake urgent ones.
 */
const LIMITS = ["rate_limit", "max_leases", "max_leases_per_key", "key_interval_ms", "keep_latest", "max_priority"];
const LIMITS_INTERVAL_MS = 5000;
