/** The leases of a worker, in memory that both threads see. A message to the thread would cost more than a short job. */

import type { LeaseFields } from "../message.js";

/** A page of leases, with one slot for each. A slot counts once it has a deadline. */
export interface SharedLeases {
  /** ASCII, padded with zeros. */
  handles: Uint8Array;
  /** The index of its topic among those of the worker. */
  topics: Uint32Array;
  lengthsMs: Float64Array;
  deadlines: Float64Array;
  /** 1 for a lease that needs no more renewals. */
  ended: Uint8Array;
  /** A `Stage`, for the jobs of a response that has leased ahead. */
  stages: Uint8Array;
}

/** An ack with a result does not fit here, so it is only `ended`, and travels in a message. The thread sets `stored`. */
export const Stage = { unstarted: 0, started: 1, ended: 2, acked: 3, stored: 4 } as const;

/** Where the leases of one response are. */
export interface Slots {
  shared: SharedLeases;
  first: number;
}

/** Fills one page after the other. No slot is used twice, and a page is freed when all its leases have ended. */
export class Pages {
  readonly #announce: (page: SharedLeases) => void;
  readonly #topics: Map<string, number>;
  #page: SharedLeases | undefined;
  #used = 0;

  constructor(topics: readonly { name: string }[], announce: (page: SharedLeases) => void) {
    this.#topics = new Map(topics.map(({ name }, index) => [name, index]));
    this.#announce = announce;
  }

  /** Records leases that began at `start`, and are renewed for `leaseMs`. */
  add(messages: LeaseFields[], start: number, leaseMs: number): Slots {
    if (!this.#page || this.#used + messages.length > SLOTS) {
      this.#page?.ended.fill(1, this.#used);
      [this.#page, this.#used] = [newPage(), 0];
      this.#announce(this.#page);
    }

    const [shared, first] = [this.#page, this.#used];
    const handles = Buffer.from(shared.handles.buffer);
    for (const { topic, receipt_handle, lease_ms } of messages) {
      const index = this.#used++;
      handles.write(receipt_handle, index * HANDLE_BYTES, HANDLE_BYTES, "latin1");
      shared.topics[index] = this.#topics.get(topic) ?? 0;
      shared.lengthsMs[index] = leaseMs;
      shared.deadlines[index] = start + lease_ms;
    }
    return { shared, first };
  }
}

export function handleAt({ handles }: SharedLeases, index: number): string {
  const bytes = handles.subarray(index * HANDLE_BYTES, (index + 1) * HANDLE_BYTES);
  return String.fromCharCode(...bytes.filter(Boolean));
}

function newPage(): SharedLeases {
  return {
    handles: new Uint8Array(new SharedArrayBuffer(SLOTS * HANDLE_BYTES)),
    topics: new Uint32Array(new SharedArrayBuffer(SLOTS * 4)),
    lengthsMs: new Float64Array(new SharedArrayBuffer(SLOTS * 8)),
    deadlines: new Float64Array(new SharedArrayBuffer(SLOTS * 8)),
    ended: new Uint8Array(new SharedArrayBuffer(SLOTS)),
    stages: new Uint8Array(new SharedArrayBuffer(SLOTS)),
  };
}

/** At least the leases of one response. */
const SLOTS = 200;
/** A handle is three numbers of up to 20 digits. */
const HANDLE_BYTES = 64;
