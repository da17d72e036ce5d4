import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, Reject } from "mortarmq";

import { batchOf, client, drain, failure, newTopic, serve, stub } from "./support.js";

const HOUR = { delayMs: 3_600_000 };

function reject() {
  throw new Reject("no");
}

async function listed(topic, state) {
  const ids = [];
  for await (const { id } of client.listJobs(topic, state)) ids.push(id);
  return ids;
}

test("one id names a job everywhere", async (t) => {
  const topic = await newTopic();
  const published = await client.publish(topic, 1);
  const seen = [];
  await drain(t, topic, (message) => reject(seen.push(message.id)));

  seen.push((await client.peek(topic))[0].id, (await client.listDeadLetters(topic))[0].jobId);
  seen.push((await client.job(published.id)).id, (await client.job(published)).id);
  seen.push((await client.job(topic, published)).id, (await client.trace(topic, published)).message_id);
  assert.equal(typeof published.id, "string");
  assert.deepEqual(seen, Array(7).fill(published.id));
});

test("a result of publish survives JSON", async () => {
  const topic = await newTopic();
  const published = await client.publish(topic, 1);
  const copy = JSON.parse(JSON.stringify(published));
  assert.deepEqual(copy, published);
  assert.equal((await client.job(topic, copy)).id, published.id);

  const other = await newTopic();
  await client.publish(other, 1);
  for (const call of ["job", "cancel", "runNow", "retry", "trace"]) {
    await assert.rejects(client[call](other, published), new RegExp(`is in the topic ${topic}`));
  }
});

test("changes by id", async (t) => {
  const topic = await newTopic();
  const { id } = await client.publish(topic, 1, HOUR);
  assert((await client.reschedule(id, 7_200_000, { group: "default" })).due_in_ms > 3_600_000);
  await assert.rejects(client.retry(id), { name: "JobConflictError", state: "scheduled" });

  await client.runNow(id);
  await drain(t, topic, reject);
  assert.equal((await client.retry(id)).id, id);
  assert.equal((await client.cancel(id)).state_name, "canceled");
  assert.equal((await client.cancel(id, { group: "default" })).state_name, "canceled");
});

test("a bad id selects nothing", async () => {
  const topic = await newTopic();
  const { id } = await client.publish(topic, 1);
  await assert.rejects(client.job(topic, id), /pass an id without a topic/);
  await assert.rejects(client.job("0:1"), { name: "InvalidRequestError" });
  await assert.rejects(client.job(undefined), /expected a job's id/);
  await assert.rejects(client.cancel(id, { waitMs: 1 }), /unknown name "waitMs"/);

  await client.deleteTopic(topic);
  await client.createTopic(topic, { partitions: 1 });
  await client.publish(topic, 1);
  await assert.rejects(client.cancel(id), { code: "UNKNOWN_JOB" });
});

test("waiting for a job's end", async (t) => {
  const topic = await newTopic();
  const { id } = await client.publish(topic, 1);
  assert.equal((await client.job(id, { waitMs: 20 })).state_name, "pending");
  await assert.rejects(client.job(id, { waitMs: Infinity, signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });

  const waiting = client.job(id, { waitMs: Infinity });
  await drain(t, topic, () => {});
  assert.equal((await waiting).state_name, "done");
});

test("a refused wait falls back to reading", async (t) => {
  const { url } = await serve(t, (request, _body, response) => {
    const [status, body] = request.url.includes("wait")
      ? failure(429, "BUSY", "refused")
      : [200, '{"state_name":"dead"}'];
    response.writeHead(status).end(body);
  });
  assert.equal((await new Client(url).job("id", { waitMs: Infinity })).state_name, "dead");
});

test("a retry is sent once", async (t) => {
  const { url, requests } = await stub(t, [502, ""]);
  await assert.rejects(new Client(url).retry("id"), { name: "OutcomeUnknownError" });
  await assert.rejects(new Client(url).retryBatch(["id"]), { name: "OutcomeUnknownError" });
  assert.equal(requests.length, 2);
});

test("a list has several pages", async () => {
  const topic = await newTopic();
  const delayed = batchOf(1000).map((message) => ({ ...message, ...HOUR }));
  const published = [...(await client.publishBatch(topic, delayed)), await client.publish(topic, 1, HOUR)];
  const ids = published.map(({ id }) => id);
  assert.deepEqual(await listed(topic, "delayed"), ids);

  await assert.rejects(client.cancelBatch(ids), /up to 1000 ids/);
  await client.cancelBatch(ids.slice(1));
  assert.deepEqual(await listed(topic, "delayed"), ids.slice(0, 1));
});

test("each job of a batch has its own outcome", async (t) => {
  const topic = await newTopic();
  const first = await client.publish(topic, 1, HOUR);
  const second = await client.publish(topic, 2, HOUR);
  const errors = (changes) => changes.map(({ error }) => error?.name);

  await client.cancel(first);
  assert.deepEqual(errors(await client.cancelBatch([first, "bad"])), [undefined, "InvalidRequestError"]);
  assert.deepEqual(errors(await client.runNowBatch([first.id, second.id])), ["JobConflictError", undefined]);

  await drain(t, topic, reject);
  assert.deepEqual(await listed(topic, "dead"), [second.id]);
  assert.deepEqual(errors(await client.retryBatch([second, first])), [undefined, "JobConflictError"]);
  assert.deepEqual(await listed(topic, "dead"), []);
  assert.deepEqual(await client.retryBatch([]), []);
});

test("pausing and running a schedule", async () => {
  const topic = await newTopic();
  await client.setSchedule(topic, "leap", "text", { cron: "0 9 29 2 *" });
  assert((await client.pauseSchedule(topic, "leap")).paused);

  const first = await client.runSchedule(topic, "leap", { idempotencyKey: "k" });
  const repeat = await client.runSchedule(topic, "leap", { idempotencyKey: "k" });
  assert.deepEqual(
    [first, repeat.id],
    [{ id: first.id, topic, partition: 0, sequence: 1, deduplicated: false }, first.id],
  );
  assert(repeat.deduplicated);
  assert.equal((await client.peek(topic))[0].id, first.id);
  assert(!(await client.resumeSchedule(topic, "leap")).paused);
});

test("an idempotency key of another message or of a canceled job is refused", async () => {
  const topic = await newTopic();
  const { id } = await client.publish(topic, 1, { idempotencyKey: "k" });
  const refused = (value, message) =>
    assert.rejects(client.publish(topic, value, { idempotencyKey: "k" }), { name: "ConflictError", message });

  await refused(2, /different message/);
  await client.cancel(id);
  await refused(1, new RegExp(`canceled job ${id}`));
});

test("a timestamp as a duration is refused", async () => {
  const topic = await newTopic();
  const job = await client.publish(topic, 1, { delayMs: 10 * 365 * 86_400_000 });
  for (const call of [
    (now) => client.publish(topic, 1, { delayMs: now }),
    (now) => client.publish(topic, 1, { ttlMs: now }),
    (now) => client.route("any", 1, { delayMs: now }),
    (now) => client.reschedule(job, now),
    (now) => client.pause(topic, "default", { durationMs: now }),
  ]) {
    await assert.rejects(call(Date.now() + 60_000), /looks like a timestamp/);
  }
  assert.equal((await client.peek(topic)).length, 1);
});

test("the group defaults", async () => {
  const topic = await newTopic({ default_group: false });
  await client.publish(topic, 1);
  assert.equal((await client.createGroup(topic, { start: "latest" })).depth, 0);
  assert.equal((await client.updateGroup(topic, { rate_limit: 10 })).settings.rate_limit, 10);
  assert.equal((await client.seek(topic, "earliest")).replayed, 1);

  await assert.rejects(client.updateGroup(topic, { rate_limit: 1 }, "audit"), /group must come before/);
  await assert.rejects(client.pause(topic, { group: "audit" }), /unknown name "group"/);
  await assert.rejects(client.resume(topic, { group: "audit" }), /an object is not the name/);
});
