// The worker: settling, leases, order and shutdown.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { LeaseLostError, NotFoundError, Publish, Reject, Retry, Worker } from "mortarmq";
import { Broker } from "mortarmq/testing";

import { batchOf, broker, client, counters, drain, newTopic, start, until } from "./support.js";

/** A client of a broker that the test may kill, with one message in the topic `jobs`. */
async function ownBroker(t, options) {
  const own = await Broker.start();
  t.after(() => own.stop());
  await own.client().createTopic("jobs");
  await own.client().publish("jobs", "first");
  return [own, own.client(options)];
}

function block(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

test("an exception nacks with its text until the message is a dead letter", async (t) => {
  const [topic, calls] = [await newTopic({ max_attempts: 2 }), []];
  const thrown = [undefined, new TypeError(`a&settle=ack\n\udc80${"é".repeat(100_000)}`), Object.create(null)];
  await client.publishBatch(topic, batchOf(3));
  await drain(t, topic, (message) => {
    calls.push(`${message.json()} ${message.attempt} ${message.cause}`);
    if (message.json() > 0) throw thrown[message.json()];
  });
  assert.deepEqual(calls.sort(), ["0 1 first", "1 1 first", "1 2 nacked", "2 1 first", "2 2 nacked"]);
  const errors = (await client.listDeadLetters(topic)).map(({ error }) => error.slice(0, 27));
  assert.deepEqual(errors, ["TypeError: a&settle=ack\n\ufffdéé", "[Object: null prototype] {}"]);
  assert.deepEqual(await counters(topic), { delivered: 1, dlq: 2 });
});

test("Retry sets the delay, and Reject skips the retries", async (t) => {
  const [topic, times] = [await newTopic(), []];
  await client.publish(topic, 1);
  await drain(t, topic, ({ attempt }) => {
    times.push(performance.now());
    throw attempt === 1 ? new Retry("busy", { delayMs: 300 }) : new Reject("hopeless");
  });
  assert(times[1] - times[0] >= 300);
  const [{ reason, error, attempts }] = await client.listDeadLetters(topic);
  assert.deepEqual([reason, error, attempts], ["rejected", "hopeless", 2]);
});

test("exact ids reveal a duplicate", async (t) => {
  const topic = await newTopic();
  const id = 2n ** 63n - 3n;
  const body = `{"producer_id":${id}}`;
  const headers = {
    "x-narad-client": "test",
    "mortar-producer-id": id,
    "mortar-producer-seq": 1,
    "mortar-header-a": body,
  };
  await fetch(`${broker.url}/v1/topics/${topic}/produce`, { method: "POST", headers, body });
  const seen = [];

  await drain(t, topic, (message) => assert(seen.push(message) > 1));

  const leased = (await client.trace(topic, seen[0])).events.filter(({ stage }) => stage === "leased");
  assert.deepEqual(
    seen.map((it) => it.deliveryId),
    leased.map((it) => BigInt(it.delivery_id)),
  );
  for (const message of [...seen, ...(await client.peek(topic))]) {
    assert.deepEqual(
      [message.producerId, message.producerSeq, message.text(), message.headers.a],
      [id, 1n, body, body],
    );
    assert.doesNotThrow(() => JSON.stringify(message));
  }
});

test("a handler that runs for five lease lengths runs once", async (t) => {
  const [topic, calls] = [await newTopic({ lease_ms: 1000 }), []];
  await client.publishBatch(
    topic,
    batchOf(2, () => "k"),
  );
  const handle = async (message) => {
    calls.push([message.json(), message.cause]);
    await sleep(message.json() === 0 ? 5000 : 0, undefined, { signal: message.signal });
  };
  await Promise.all([1, 2].map(() => drain(t, topic, handle, { concurrency: 2 })));
  assert.deepEqual(calls, [
    [0, "first"],
    [1, "first"],
  ]);
});

test("handlers that never wait do not starve the renewals", async (t) => {
  const [topic, causes] = [await newTopic(), []];
  await client.publishBatch(topic, batchOf(100));
  const handle = ({ cause }) => {
    causes.push(cause);
    block(15);
  };
  await drain(t, topic, handle, { prefetch: 100, leaseMs: 1000 });
  assert.deepEqual(causes, Array(100).fill("first"));
});

test("a blocked event loop keeps its leases", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(210));
  const causes = [];
  const handle = async ({ cause }) => {
    await sleep(200);
    causes.push(cause);
    block(35);
  };

  await drain(t, topic, handle, { concurrency: 100, leaseMs: 3000 });
  assert.equal(causes.length, 210);
  // Later messages may have arrived during the first block.
  assert.deepEqual(causes.slice(0, 100), Array(100).fill("first"));
});

test("a late timeout first reads the response", async () => {
  const topic = await newTopic();
  const hasty = broker.client({ timeoutMs: 600 });

  // The block begins before the connection, before the response, or after it.
  for (const pause of [() => {}, nextTurn, () => sleep(1)]) {
    const published = hasty.publish(topic, 1);
    await pause();
    block(700);
    await published;
  }
  assert.equal((await client.peek(topic)).length, 3);
});

test("a blocking handler does not time out another", async (t) => {
  const topic = await newTopic({ max_attempts: 1 });
  await client.publishBatch(topic, batchOf(2));

  const handle = async (message) => {
    if (message.json() === 0) return client.listTopics().then(() => {});
    await nextTurn();
    block(700);
  };
  await drain(t, topic, handle, { concurrency: 2, handlerTimeoutMs: 400 });
  assert.deepEqual(await counters(topic), { delivered: 2 });
});

test("a hung event loop loses its leases", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);
  const causes = [];

  await drain(t, topic, ({ cause }) => causes.push(cause) === 1 && block(7500), { leaseMs: 1000 });
  assert.equal(causes.length, 2);
});

test("a lost lease aborts the handler's signal", async (t) => {
  const [topic, started] = [await newTopic(), []];
  await client.publishBatch(
    topic,
    batchOf(2, () => "k"),
  );
  const handle = (message) => started.push(message) && once(message.signal, "abort");
  // With this lease, only the broker's response to a renewal can stop the handler within the timeout.
  const { worker } = start(t, topic, handle, { prefetch: 1, leaseMs: 4500 });
  await until(() => started.length);
  await client.purge(topic);
  await until(() => started[0].signal.aborted, 3500);
  await worker.stop();
  assert(started[0].signal.reason instanceof LeaseLostError);
  assert.equal(started.length, 1);
});

test("P4: a handler that returns because its lease is lost does not ack", async (t) => {
  const [[own, client], events] = [await ownBroker(t), []];
  const handle = async ({ cause, signal }) => {
    events.push(cause);
    if (cause === "first") await once(signal, "abort");
    events.push("returned");
  };
  const done = drain(t, "jobs", handle, { client, leaseMs: 2000 });
  await until(() => events.length);
  // A lease does not run while the broker is down, so an ack would succeed afterward.
  await own.kill();
  await until(() => events.length === 2);
  await own.restart();
  await done;
  assert.deepEqual(events, ["first", "returned", "released", "returned"]);
});

test("a worker outlasts an outage, and its acks wait for the broker", async (t) => {
  const [[own, client], handled] = [await ownBroker(t, { timeoutMs: 1000 }), []];
  const { log, worker } = start(t, "jobs", (message) => handled.push(message.text()) === 1 && own.kill(), { client });
  await until(() => /cannot settle/.test(log) && /cannot receive/.test(log));
  await own.restart();
  await own.client().publish("jobs", "second");
  await until(async () => (await counters("jobs", own.client())).delivered === 2);
  await worker.stop();
  assert.deepEqual(handled, ["first", "second"]);
});

test("P8: each key is handled in order by two workers, despite failures", async (t) => {
  const topic = await newTopic({ max_attempts: 0 });
  await client.publishBatch(
    topic,
    batchOf(350, (index) => String(index % 7)),
  );
  const [done, running] = [Array.from({ length: 7 }, () => []), new Set()];
  let [calls, mostRunning, overlaps] = [0, 0, 0];
  const handle = async (message) => {
    if (running.has(message.key)) overlaps++;
    mostRunning = Math.max(mostRunning, running.add(message.key).size);
    await sleep(calls % 5);
    running.delete(message.key);
    if (++calls % 11 === 0) throw new Retry("", { delayMs: 0 });
    done[message.key].push(message.json());
  };
  await Promise.all([1, 2].map(() => drain(t, topic, handle, { concurrency: 4, prefetch: 20 })));
  assert.deepEqual(
    done,
    done.map((_, key) => Array.from({ length: 50 }, (_, index) => key + 7 * index)),
  );
  assert.deepEqual([overlaps, mostRunning > 2], [0, true]);
});

test("the concurrency is reached and not exceeded, although one key comes first", async (t) => {
  const [topic, started] = [await newTopic(), []];
  await client.publishBatch(
    topic,
    batchOf(20, (index) => (index < 10 ? "hot" : undefined)),
  );
  let proceed = false;
  const done = drain(t, topic, (message) => started.push(message.json()) && until(() => proceed), { concurrency: 3 });
  await until(() => started.length >= 3);
  assert.deepEqual([await counters(topic), started], [{ depth: 20, in_flight: 3 }, [0, 10, 11]]);
  proceed = true;
  await done;
});

test("without key order, a failing message does not block its key", async (t) => {
  const topic = await newTopic({ order: "none", max_attempts: 0 });
  await client.publishBatch(
    topic,
    batchOf(2, () => "k"),
  );
  const { log } = start(t, topic, (message) => assert(message.json()), { prefetch: 10 });
  await until(async () => (await counters(topic)).delivered);
  assert.match(log[0], RegExp(`mortarmq groups set ${topic}/default order=key`));
  assert.equal((await client.getGroup(topic)).retries_by.released, undefined);
});

test("an unordered key is shared", async (t) => {
  for (const order of ["key", "none"]) {
    const topic = await newTopic({ order });
    await client.publish(topic, "first", { key: "k" });
    let running = 0;
    const handle = (message) => message.text() === "first" || (++running && once(message.signal, "abort"));

    start(t, topic, handle, { concurrency: 4, graceMs: 0 });
    await until(async () => (await counters(topic)).delivered);
    await client.updateGroup(topic, "default", { order: "none" });
    await client.publishBatch(topic, Array(50).fill({ value: 1, key: "k" }));

    await until(() => running === 4);
    assert.equal((await counters(topic)).in_flight, 4);
  }
});

test("P8: a worker follows a new order", async (t) => {
  const topic = await newTopic({ order: "none" });
  await client.publish(topic, 0, { key: "k" });
  const events = [];
  const handle = async ({ sequence }) => {
    events.push(sequence);
    await sleep(50);
    events.push(sequence);
  };

  start(t, topic, handle, { concurrency: 4 });
  await until(async () => (await counters(topic)).delivered);
  await client.updateGroup(topic, "default", { order: "key" });
  await client.publishBatch(topic, Array(2).fill({ value: 1, key: "k" }));

  await until(() => events.length === 6);
  assert.deepEqual(events, [1, 1, 2, 2, 3, 3]);
});

test("a message that crashed its consumers is handled alone", async (t) => {
  const [topic, events] = [await newTopic(), []];
  await client.publish(topic, "poison");
  for (let crash = 0; crash < 2; crash++) await fetch(`${broker.url}/v1/topics/${topic}/consume?lease_ms=0`);
  await client.publish(topic, "other");
  const handle = async (message) => {
    events.push(message.text());
    await sleep(message.text() === "poison" ? 300 : 0);
    events.push("done");
  };
  await drain(t, topic, handle, { concurrency: 4 });
  assert.deepEqual(events, ["poison", "done", "other", "done"]);
});

test("a stop releases unstarted messages at once, and finishes the running one", async (t) => {
  const [topic, started, stopping] = [await newTopic(), [], new AbortController()];
  await client.publishBatch(topic, batchOf(10));
  let proceed = false;
  const worker = new Worker(client, topic, (it) => started.push(it.json()) && until(() => proceed), { prefetch: 20 });
  const done = worker.run({ signal: stopping.signal });
  t.after(() => worker.stop());
  // The first response has only the message that can start, and shows that the group has no limit.
  await until(async () => started.length && (await counters(topic)).in_flight === 10);
  stopping.abort();
  await until(async () => (await counters(topic)).in_flight === 1);
  proceed = true;
  await done;
  assert.deepEqual([started, await counters(topic)], [[0], { delivered: 1, depth: 9 }]);
  const rest = [];
  await drain(t, topic, ({ attempt, cause }) => rest.push([attempt, cause]));
  assert.deepEqual(rest, Array(9).fill([1, "released"]));
});

test("a handler that outlasts the grace period is aborted, and its message released", async (t) => {
  const [topic, started] = [await newTopic(), []];
  await client.publish(topic, 1);
  const handle = ({ signal }) => started.push(signal) && sleep(60_000, undefined, { signal });
  const { worker } = start(t, topic, handle, { graceMs: 100 });
  await until(() => started.length);
  await worker.stop();
  assert.equal((await client.trace(topic, { partition: 0, sequence: 1 })).events.at(-1).cause, "released");
});

test("deleting the topic ends the worker with an error", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);
  const ended = assert.rejects(start(t, topic, () => {}).done, NotFoundError);
  await until(async () => (await counters(topic)).delivered);
  await client.deleteTopic(topic);
  await ended;
});

test("a missing topic fails the run, and is not created", async (t) => {
  await assert.rejects(start(t, "missing", () => {}).done, NotFoundError);
  await assert.rejects(client.getTopic("missing"), NotFoundError);
});

test("a worker reads a dead-letter topic through its own group", async (t) => {
  const [topic, seen] = [await newTopic(), []];
  await client.publish(topic, "bad");
  const { log, done } = start(t, topic, () => Promise.reject(new Reject("no")), { untilEmpty: true });
  await done;
  await drain(t, `$dlq.${topic}`, (message) => seen.push([message.text(), message.group]), { group: "audit" });
  assert.deepEqual([seen, log], [[["bad", "audit"]], []]);
});

test("a handler that stops its worker keeps the next from starting", async (t) => {
  const [topic, started] = [await newTopic(), []];
  await client.publishBatch(topic, batchOf(3));
  const handle = (message) => started.push(message.json()) && void worker.stop();
  const { worker, done } = start(t, topic, handle, { concurrency: 3 });
  await done;
  assert.deepEqual([started, await counters(topic)], [[0], { delivered: 1, depth: 2 }]);
});

test("a share of messages is handled twice on request", async (t) => {
  for (const [duplicates, least, most] of [
    [0, 200, 200],
    [0.5, 250, 350],
    [1, 400, 400],
  ]) {
    const [topic, calls] = [await newTopic(), []];
    await client.publishBatch(topic, batchOf(200));
    await drain(t, topic, (message) => calls.push(message.json()), { duplicates, prefetch: 100 });
    assert.equal(new Set(calls).size, 200);
    assert(calls.length >= least && calls.length <= most, `${calls.length} calls with ${duplicates}`);
  }
});

test("a publish in a handler continues the trace of its message", async (t) => {
  const [topic, target, parents] = [await newTopic(), await newTopic(), []];
  const trace = { traceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", tracestate: "a=b" };
  const own = { traceparent: "mine" };
  await client.publishBatch(topic, [{ value: 1, headers: { ...trace, other: "x" } }, { value: 2 }]);
  await drain(t, topic, async (message) => {
    parents.push(message.traceparent);
    await sleep(1);
    await client.publishBatch(target, [{ value: 1 }, { value: 2, headers: own }]);
  });
  assert.deepEqual(parents, [trace.traceparent, undefined]);
  assert.deepEqual(
    (await client.peek(target)).map(({ headers }) => headers),
    [trace, own, {}, own],
  );
});

test("each handler starts with the context of run", async (t) => {
  for (const concurrency of [1, 3]) {
    const [topic, tenant, seen] = [await newTopic(), new AsyncLocalStorage(), []];
    await client.publishBatch(topic, batchOf(3));
    const handle = (message) => {
      seen.push(tenant.getStore());
      tenant.enterWith(message.text());
    };
    await tenant.run("outer", () => drain(t, topic, handle, { concurrency, prefetch: 10 }));
    assert.deepEqual(seen, Array(3).fill("outer"));
  }
});

test("a stop before the start ends only the next run", async () => {
  const topic = await newTopic();
  await client.publish(topic, 1);
  const worker = new Worker(client, topic, () => {});
  await worker.stop();
  await worker.run({ untilEmpty: true });
  assert.deepEqual(await counters(topic), { depth: 1 });
  await worker.run({ untilEmpty: true });
  assert.deepEqual(await counters(topic), { delivered: 1 });
});

test("P4: a handler that returns a generator or a function acks nothing", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);
  for (const generator of [function* () {}, async function* () {}]) {
    for (const handler of [generator, async () => generator(), () => generator]) {
      await assert.rejects(drain(t, topic, handler), { name: "TypeError", message: /instead of doing its work/ });
    }
  }
  assert.deepEqual(await counters(topic), { depth: 1 });
});

test("a bad option is named", () => {
  for (const option of [{ concurrency: 0 }, { prefetch: "1" }, { leaseMs: 30 }, { duplicates: 20 }]) {
    assert.throws(() => new Worker(client, "jobs", () => {}, option), RegExp(`${Object.keys(option)} must`));
  }
});

test("an unknown option is named", async () => {
  assert.throws(() => new Worker(client, "jobs", () => {}, { lease_ms: 1000 }), /unknown name "lease_ms".*leaseMs/);
  await assert.rejects(new Worker(client, "jobs", () => {}).run({ until_empty: true }), /unknown name "until_empty"/);
});

test("P4: a mistaken result acks nothing", async (t) => {
  const topic = await newTopic();
  await client.publish(topic, 1);

  for (const [result, mistake] of [
    [new Retry("later", { delayMs: 1 }), /instead of throwing/],
    [[new Publish(topic, batchOf(1))], /output would be lost/],
    [[sleep(1)], /Promise.all/],
  ]) {
    await assert.rejects(
      drain(t, topic, () => result),
      mistake,
    );
  }
  assert.deepEqual(await counters(topic), { depth: 1 });
});

test("P4: a returned error fails its attempt", async (t) => {
  const [topic, attempts] = [await newTopic(), []];
  await client.publish(topic, 1);
  await drain(t, topic, ({ attempt }) => (attempts.push(attempt) === 1 ? new Error("declined") : undefined));
  assert.deepEqual(attempts, [1, 2]);
});

test("a handler with a callback is refused", (t) => {
  assert.throws(() => start(t, "topic", (_message, done) => done()), /no callback/);
});

test("an empty group warns once", async (t) => {
  const topic = await newTopic();
  await client.publishBatch(topic, batchOf(2));

  const { log, done } = start(t, topic, () => undefined, { group: "", untilEmpty: true });
  await done;
  assert.deepEqual(await counters(topic), { delivered: 2 });
  assert.equal(log.filter((line) => /group is empty/.test(line)).length, 1);
});
