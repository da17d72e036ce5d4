import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";

import { Client } from "mortarmq";
import { App } from "mortarmq/tasks";
import { Broker } from "mortarmq/testing";

import { newName, polls, work, newLogger } from "./support-tasks.js";
import { client, until } from "./support.js";

/** A release of an application that has one task. */
function release(name, options = {}, own = client) {
  const app = new App(own, { name: null });
  return { app, task: app.task(name, options, (input) => input) };
}

/** Starts and stops a worker, and returns what it logged about the task. */
async function deploy(t, name, options, own) {
  const { log, stop } = await work(t, release(name, options, own).app);
  await stop();
  return log.filter((line) => line.startsWith(`mortarmq ${name}: `)).map((line) => line.split(": ")[1]);
}

test("the first enqueue creates the topic", async (t) => {
  const name = newName();
  const options = { maxPriority: 2, rateLimit: 5, cron: "@yearly" };
  await Promise.all([1, 2, 3].map((n) => release(name, options).task.enqueue(n)));

  const { preset, max_priority, settings } = await client.getTopic(name);
  assert.deepEqual([preset, max_priority, settings.rate_limit, settings.order], ["jobs", 2, 5, "none"]);
  assert.deepEqual(await client.schedules(name), []);
  assert.deepEqual(await deploy(t, name, options), ['set its schedule to "@yearly" in UTC']);
});

test("only a worker changes settings", async (t) => {
  const name = newName();
  await release(name, { rateLimit: 5, maxAttempts: 3 }).task.enqueue();
  await client.updateGroup(name, { max_leases: 9, lease_ms: 5000 });
  const options = { rateLimit: 7, maxLeases: 2, ordered: true };

  await release(name, options).task.enqueue({}, { key: "k" });
  assert.equal((await client.getGroup(name)).settings.rate_limit, 5);

  assert.deepEqual(await deploy(t, name, options), [
    "keeps max_attempts=3, which no worker has set",
    'changed order from "none" to "key"',
    "changed rate_limit from 5 to 7",
    "changed max_leases from 9 to 2",
  ]);
  const { rate_limit, max_leases, max_attempts, lease_ms } = (await client.getGroup(name)).settings;
  assert.deepEqual([rate_limit, max_leases, max_attempts, lease_ms], [7, 2, 3, 5000]);
  assert.deepEqual(await deploy(t, name, options), ["keeps max_attempts=3, which no worker has set"]);
});

test("a schedule follows cron", async (t) => {
  const name = newName();
  const app = new App(client);
  const seen = [];
  app.task(name, { cron: "* * * * * *" }, (input) => void seen.push(input));
  const { stop } = await work(t, app);
  await until(() => seen.length > 0);
  await stop();
  assert.deepEqual(seen[0], {});

  for (const cronInput of ["text", { n: 1 }]) {
    const options = { cron: "0 9 * * MON", timeZone: "Asia/Tokyo", cronInput };
    assert.deepEqual(await deploy(t, name, options), ['set its schedule to "0 9 * * MON" in Asia/Tokyo']);
    assert.deepEqual(await deploy(t, name, options), []);
  }
  assert.deepEqual(await deploy(t, name, {}), [
    'deleted its schedule "0 9 * * MON" in Asia/Tokyo, which no worker declares any more',
  ]);
  assert.deepEqual(await client.schedules(name), []);
});

test("a topic of another preset is refused", async (t) => {
  const { name } = await client.createTopic(newName(), { preset: "simple" });
  const { app, task } = release(name);
  await assert.rejects(task.enqueue(), { name: "ConflictError", message: /has the preset simple.*another name/ });
  for (const use of [() => app.drain(), () => deploy(t, name)]) {
    await assert.rejects(use(), { name: "ConflictError", message: /has another preset than jobs.*another name/ });
  }
});

test("other priorities fail", async () => {
  const name = newName();
  await release(name, { maxPriority: 1 }).task.enqueue();

  const { app, task } = release(name, { maxPriority: 3 });
  await task.enqueue({}, { priority: 1 });
  await assert.rejects(task.enqueue({}, { priority: 2 }), /max_priority=1, not 3/);
  await assert.rejects(app.run(), /max_priority=1, not 3/);
});

test("a deleted topic is created again", async (t) => {
  const { app, task } = release(newName(), { rateLimit: 5 });
  const old = await task.enqueue(1);
  await client.deleteTopic(task.name);
  await task.enqueue(2);
  await assert.rejects(old.result(), { code: "UNKNOWN_JOB" });

  const { log } = await work(t, app);
  await until(() => polls(task.name));
  await client.deleteTopic(task.name);
  await until(() => log.some((line) => line.endsWith("created its topic")));
  assert.equal(await (await task.enqueue(3)).result(), 3);
  assert.equal((await client.getGroup(task.name)).settings.rate_limit, 5);
});

test("a topic is deleted under a running job", async (t) => {
  const app = new App(client);
  const task = app.task(newName(), async ({ deletes }) => {
    if (deletes) await client.deleteTopic(task.name);
    return "done";
  });
  await task.enqueue({ deletes: true });

  const { log } = await work(t, app);
  await until(() => log.some((line) => line.endsWith("created its topic")));
  assert.equal(await (await task.enqueue({})).result(), "done");
});

test("grants", async (t) => {
  const actions = { owner: ["create"], web: ["produce"], worker: ["consume"] };
  const tokens = Object.entries(actions).map(([name, granted]) => ({
    name,
    sha256: createHash("sha256").update(`test-token-of-the-${name}`).digest("hex"),
    grants: granted.map((action) => ({ action, patterns: ["*"] })),
  }));
  const broker = await Broker.start({ config: { tokens } });
  const [owner, web, worker] = Object.keys(actions).map((name) =>
    broker.client({ token: `test-token-of-the-${name}` }),
  );

  try {
    const { task } = release("mail", { rateLimit: 5 }, web);
    await assert.rejects(task.enqueue(1), { name: "ForbiddenError", message: /cannot create the topic .*`create`/ });
    await owner.createTopic("mail", { preset: "jobs", rate_limit: 5 });
    const job = await task.enqueue(1);
    await assert.rejects(Array.fromAsync(task.listJobs()), {
      name: "ForbiddenError",
      message: /needs the grant `read`/,
    });

    assert.deepEqual(await deploy(t, "mail", { rateLimit: 5 }, worker), []);
    const { log, stop } = await work(t, release("mail", { backoffMs: 6, cron: "@daily" }, worker).app);
    assert.match(log.join(), /runs without its settings \(retry_backoff_base_ms is .*its schedule differs/);
    assert.equal(await job.result(), 1);
    await assert.rejects(new App(owner, { name: null }).job(job.id).result(), { name: "ForbiddenError" });
    await stop();

    const limited = release("mail", { backoffMs: 6, rateLimit: 6 }, worker).app;
    await assert.rejects(limited.run({ logger: newLogger() }), /cannot apply the limits of the task mail.*`create`/);
    await owner.createTopic("other", { preset: "jobs" });
    const partial = await servesOnlyOther(t, limited, web, "mail", "other");
    assert.match(partial.log.join(), /mail: is not served/);
    await partial.stop();
    await assert.rejects(limited.drain({ logger: newLogger() }), /cannot apply the limits/);

    await owner.createTopic("index", { preset: "jobs" });
    for (const value of [1, 1]) await release("index", { unique: true }, web).task.enqueue(value);
    assert.equal(await release("index", { unique: true }, worker).app.drain(), 1);
  } finally {
    await broker.stop();
  }
});

/** `app` has the task `name`, whose job comes first. */
async function servesOnlyOther(t, app, producer, name, other) {
  app.task(other, () => {});
  const held = await producer.publish(name, 1);
  const worker = await work(t, app);
  for (const value of [1, 2, 3]) {
    const job = await producer.publish(other, value);
    await until(async () => (await producer.job(job)).state_name === "done");
  }
  assert.equal((await producer.job(held)).state_name, "pending");
  return { ...worker, held };
}

test("an invalid cron names its task", async (t) => {
  const name = newName();
  await assert.rejects(deploy(t, name, { cron: "61 * * * *" }), new RegExp(`declare the task ${name}: invalid cron`));
});

test("an app needs a name for a shared broker", async () => {
  for (const options of [
    { urls: "http://broker.invalid" },
    { token: "t" },
    { auth: { username: "a", password: "b" } },
  ]) {
    const own = new Client({ urls: "http://localhost:1", ...options });
    const app = new App(own);
    const mail = app.task("mail", () => 1);
    assert.equal(await mail(), 1);
    for (const use of [mail.enqueue, mail.enqueue, () => app.drain(), () => app.run()]) {
      await assert.rejects(use(), /name: null }\)` to keep.*leaves waiting jobs behind/);
    }
    for (const name of [null, "shop"]) assert.equal(new App(own, { name }).client, own);
  }

  const local = new Client({ urls: "http://localhost:1,http://127.0.0.2:1,http://[::1]:1", token: "" });
  assert.equal(new App(local).client, local);
  assert.equal(new App({ name: null }).task("mail", () => 1).name, "mail");
});
