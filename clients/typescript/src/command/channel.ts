/** Carries messages over a pipe. Each line is a JSON array, so that a batch of jobs takes one write. */

import type { Readable } from "node:stream";

export class Sender<Message> {
  readonly #write: (line: string) => void;
  #messages: Message[] = [];
  #isScheduled = false;

  constructor(write: (line: string) => void) {
    this.#write = write;
  }

  /** The message leaves before the event loop continues. */
  send(message: Message): void {
    this.#messages.push(message);
    if (this.#isScheduled) return;

    this.#isScheduled = true;
    process.nextTick(() => {
      this.#isScheduled = false;
      this.flush();
    });
  }

  /** Sends the message at once, after those that are waiting. */
  sendNow(message: Message): void {
    this.#messages.push(message);
    this.flush();
  }

  flush(): void {
    if (this.#messages.length === 0) return;
    const line = JSON.stringify(this.#messages) + "\n";
    this.#messages = [];
    this.#write(line);
  }
}

/** Calls `handle` with the messages of each read. The last line of a process that is killed can be incomplete. */
export function receive(pipe: Readable, handle: (messages: unknown[]) => void): void {
  let rest = "";
  pipe.setEncoding("utf8");
  pipe.on("data", (text: string) => {
    const lines = text.split("\n");
    lines[0] = rest + (lines[0] as string);
    rest = lines.pop() as string;
    handle(lines.flatMap((line) => JSON.parse(line) as unknown[]));
  });
}
