// A broker that leases the jobs of a case, and records what the worker does with them.

import { milliseconds } from "./table.js";

const REFUSAL = { error: "refused by the case", code: "REFUSED", outcome: "refused" };

export class Broker {
  /** By receipt handle. */
  leases = new Map();
  isRunning = () => false;
  #clock;
  #leaseMs;
  #record;
  #handles = 0;
  #ready = [];
  #faults = [];
  #limit;

  constructor(clock, leaseMs, record) {
    this.#clock = clock;
    this.#leaseMs = leaseMs;
    this.#record = record;
    clock.onAdvance.push(() => this.#expire());
  }

  /** Returns whether the event is one of the broker. */
  apply(verb, [subject, ...flags], options) {
    const lease = this.leases.values().find(({ id }) => id === subject);
    if (verb === "enqueue") {
      const fields = Object.fromEntries(flags.map((flag) => [flag, true]));
      const { task = "plain", key, cause } = options;
      this.#ready.push({ id: subject, topic: task, key, cause, attempt: 1, ...fields });
    } else if (verb === "cancel") lease.canceled = true;
    else if (verb === "revoke") this.leases.delete(lease.receipt_handle);
    else if (verb === "limit") this.#limit = subject === "none" ? undefined : subject;
    else if (verb === "heal") this.#faults = [];
    else if (/^(refuse|proxy|drop|delay)$/.test(verb)) this.#faults.push({ verb, kind: subject, ...options });
    else return false;
    return true;
  }

  /** Stands in for `Nodes.exchange`. */
  exchange = async (url, request, limitMs, signal) => {
    const route = new URL(url).pathname.split("/").at(-1);
    if (route === "declarations" || !request.body) return respond(200, { interval_ms: 86_400_000 });

    const body = JSON.parse(request.body);
    const limit = this.#clock.now + limitMs;
    const { settle, receive } = body;
    const items = route === "work" ? settle : [body];
    const isAborted = () => signal?.aborted;
    if (items.length === 0) await this.#clock.wait(() => isAborted() || this.#available(receive)[0], receive.wait_ms);
    signal?.throwIfAborted();

    const matches = (items.length > 0 ? items : [{ action: "poll" }]).flatMap((item) => this.#faultsOf(item));
    const { drop, proxy, delay } = Object.fromEntries(matches.map((fault) => [fault.verb, fault]));
    let response;
    if (drop) {
      response = undefined;
    } else if (proxy) {
      response = respond(Number(proxy.status));
    } else if (route === "work") {
      const results = items.map((item) => this.#settle(item));
      const messages = this.#receive(receive);
      response = respond(200, { results, messages, errors: [], limit: messages[0] && this.#limit });
    } else {
      const result = this.#settle(body);
      response = result.status === 204 ? respond(200, {}) : respond(result.status, result);
    }

    const delayMs = delay ? milliseconds(delay.by) : 0;
    const isLost = !response || (delay && this.#clock.now + delayMs > limit);
    await this.#clock.wait(isAborted, isLost ? limit - this.#clock.now : delayMs);
    if (isLost || isAborted()) throw new Error("timed out");
    return response;
  };

  #faultsOf(item) {
    const kinds = ["all", item.action, ...Object.keys(item)];
    return this.#faults.filter(({ kind, task = item.topic }) => kinds.includes(kind) && task === item.topic);
  }

  #available({ topics }) {
    return this.#ready.filter(({ topic }) => topics.includes(topic));
  }

  /** As in the real broker, a response has the jobs of one task, of which the worker runs the fewest. */
  #receive(receive) {
    const running = ({ topic }) => receive.running[topic] ?? 0;
    const jobs = receive ? this.#available(receive).sort((one, other) => running(one) - running(other)) : [];
    const ahead = (!this.#limit && receive?.ahead?.[jobs[0]?.topic]) || 0;
    const chosen = jobs.filter(({ topic }) => topic === jobs[0].topic).slice(0, receive?.max + ahead);
    this.#ready = this.#ready.filter((job) => !chosen.includes(job));

    return chosen.map((job) => {
      const message = { ...job, receipt_handle: `${job.id}:${this.#handles++}`, lease_ms: this.#leaseMs };
      this.leases.set(message.receipt_handle, { ...message, endsAt: this.#clock.now + this.#leaseMs });
      return message;
    });
  }

  #settle(item) {
    const { action, receipt_handle: handle } = item;
    const lease = this.leases.get(handle);
    const refusal = this.#faultsOf(item).find(({ verb }) => verb === "refuse");
    const isCanceled = lease?.canceled && !refusal;
    const isHeld = lease && (!isCanceled || action === "extend" || action === "release");
    const status = Number(refusal?.status ?? (isHeld ? 204 : 410));

    if (action === "extend") {
      // A shard that is down expires no lease.
      if (lease && (status === 204 || status >= 500)) lease.endsAt = this.#clock.now + item.lease_ms;
    } else if (status < 500) {
      const isEarly = action !== "save" && this.isRunning(handle);
      this.#record(describe(item), status !== 204 && `(${status})`, isEarly && "while it runs");
      if (!refusal && action !== "save") this.leases.delete(handle);
    }
    return { status, canceled: isCanceled && action !== "release", ...(status !== 204 && REFUSAL) };
  }

  #expire() {
    for (const [handle, { id, endsAt }] of this.leases) {
      if (endsAt < this.#clock.now && this.leases.delete(handle)) this.#record("expire", id);
    }
  }
}

function respond(status, body) {
  return { status, text: JSON.stringify(body) ?? "", header: () => undefined };
}

function describe(item) {
  return [
    item.action,
    item.receipt_handle.split(":")[0],
    ...(item.reason?.match(/^\w+|SIG[A-Z]+/g) ?? []),
    ...["delay_ms", "step"].filter((name) => name in item).map((name) => `${name}=${item[name]}`),
    ...["result", "result_error", "pause", "pause_key", "until"].filter((name) => name in item),
  ].join(" ");
}
