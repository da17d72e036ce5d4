/**
 * Lets concurrent publishes to one topic share a request.
 *
 * The publishes of one tick go together, and those that find a request in flight wait for it, unless they are many: the
 * broker can sync one request while the application prepares the next. Only their first attempt is shared.
 *
 * The broker stores all messages of a request or none, so after a failure each call continues alone, with its own
 * idempotency key and its own outcome.
 */

import { OutcomeUnknownError } from "../errors.js";
import type { Attempt } from "../request.js";

/** An attempt that has ended. */
export interface Sent {
  url: string;
  sentAt: number;
  result: Attempt;
}

interface Batch {
  /** The JSON of each message. */
  messages: string[];
  messagesMax: number;
  size: number;
  isOpen: boolean;
  /** Ends its wait for the previous request. */
  release: () => void;
  sent: Promise<Sent>;
}

export class Combiner {
  /** The batches of each topic that have no response yet, oldest first. */
  readonly #pending = new Map<string, Batch[]>();

  /**
   * Makes the first attempt of a request whose body has only `messages`, with one message.
   *
   * @returns Nothing if the call must send its message alone to learn its outcome.
   */
  async attempt(target: string, body: string, send: (body: string) => Promise<Sent>): Promise<Sent | undefined> {
    if (body.length > SIZE_MAX) return undefined;

    let batch = this.#pending.get(target)?.at(-1);
    if (!batch?.isOpen || batch.messages.length === batch.messagesMax || batch.size + body.length > SIZE_MAX) {
      batch = this.#open(target, send);
    }
    const index = batch.messages.push(body.slice(PREFIX.length, -SUFFIX.length)) - 1;
    batch.size += body.length;
    if (batch.messages.length === MANY) batch.release();

    const sent = await batch.sent;
    return batch.messages.length === 1 ? sent : shareOf(sent, index, batch.messages.length);
  }

  #open(target: string, send: (body: string) => Promise<Sent>): Batch {
    const pending = this.#pending.getOrInsert(target, []);
    // A full batch is not waited for, so no call waits for more than one request.
    const previous = pending.at(-1);
    const { ended, release } = endOf(previous?.isOpen ? undefined : previous);

    const run = async (): Promise<Sent> => {
      await ended;
      // The callers that a response has woken publish again before the next tick.
      await new Promise((resolve) => {
        nextTick(resolve);
      });

      batch.isOpen = false;
      try {
        return await send(PREFIX + batch.messages.join(",") + SUFFIX);
      } finally {
        pending.splice(pending.indexOf(batch), 1);
        if (pending.length === 0) this.#pending.delete(target);
      }
    };

    // Each further batch may be twice as large, so that a burst needs few connections.
    const messagesMax = Math.min(MANY * 2 ** pending.length, MESSAGES_MAX);
    const batch: Batch = { messages: [], messagesMax, size: 0, isOpen: true, release, sent: run() };
    pending.push(batch);
    return batch;
  }
}

function endOf(batch: Batch | undefined): { ended?: Promise<void>; release: () => void } {
  let release = (): void => undefined;
  if (!batch) return { release };

  const ended = new Promise<void>((resolve) => {
    const timer = setTimeout(resolve, PATIENCE_MS);
    release = () => {
      clearTimeout(timer);
      resolve();
    };
    batch.sent.then(release, release);
  });
  return { ended, release };
}

/** What a request with `count` messages has done for one of them. */
function shareOf({ url, sentAt, result }: Sent, index: number, count: number): Sent | undefined {
  if ("body" in result) {
    const stored = (result.body as { messages?: unknown } | undefined)?.messages;
    const share =
      Array.isArray(stored) && stored.length === count
        ? { body: { messages: [stored[index] as unknown] } }
        : { error: new OutcomeUnknownError(`${url} did not report where each message is stored`) };
    return { url, sentAt, result: share };
  }

  // A refusal may be due to another message, or to their number.
  const isRefusal = result.error.outcome === "refused" && result.error.status !== undefined;
  return isRefusal ? undefined : { url, sentAt, result };
}

/** It keeps working when a test fakes the timers. */
const nextTick = process.nextTick.bind(process);
/** The longest wait for the previous request, which may have gone to a node that hangs. */
const PATIENCE_MS = 100;
/** This many messages take the application about as long as a request takes the broker. */
const MANY = 32;
const MESSAGES_MAX = 1000;
/** In characters of up to three bytes, and so below the limits of proxies. A larger request would save no more time. */
const SIZE_MAX = 256 * 2 ** 10;
const [PREFIX, SUFFIX] = ['{"messages":[', "]}"];
