import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { PACKAGE, startNode, writeFiles } from "./support-tasks.js";

// The compiler reports an `@ts-expect-error` that has no error after it.
const PROGRAM = `
  import { Client, Publish, Worker, type Delivery } from "mortarmq";
  import { idempotent } from "mortarmq/postgres";
  import { App, type Context, type JobError, type JobHandle, type Next, type RunningJob, type Task } from "mortarmq/tasks";
  import pino from "pino";
  import { z } from "zod";

  type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
  declare function typeOf<A>(value: A): { is<B>(...proof: Same<A, B> extends true ? [] : [never]): void };

  const app = new App();
  const resize = app.task("resize", { rateLimit: 1 }, async (input: { width: number }) => String(input.width));
  typeOf(await (await resize.enqueue({ width: 1 }, { runAt: new Date() })).result()).is<string>();
  typeOf(await resize({ width: 1 })).is<string>();
  // @ts-expect-error
  await resize.enqueue({ width: "1" });
  // @ts-expect-error
  await resize.enqueue();
  // @ts-expect-error
  await resize.enqueue({ width: 1 }, { delay: 1 });
  declare const connection: import("pg").PoolClient;
  typeOf(await resize.enqueue({ width: 1 }, { connection, delayMs: 1 })).is<string>();
  // @ts-expect-error
  await resize.enqueue({ width: 1 }, { connection, ttlMs: 1 });

  // @ts-expect-error
  await resize.enqueue({ width: 1 }, { tags: "customer:42" });
  for await (const job of app.jobs({ task: [resize, "mail"], state: ["dead"] })) typeOf(job.tags).is<readonly string[]>();
  await app.cancelJobs({ task: resize, running: true, onProgress: (it) => typeOf(it.changed).is<number>() });
  // @ts-expect-error
  await app.retryJobs({ running: true });

  const schema = z.object({ tags: z.string().transform((text) => text.split(",")), limit: z.number().default(1) });
  const split = app.task("split", { schema, cron: "@daily", cronInput: { tags: "a" } }, (input, { attempt }) => {
    typeOf(input).is<{ tags: string[]; limit: number }>();
    return input.tags.length + attempt;
  });
  typeOf(await (await split.enqueue({ tags: "a,b" })).result()).is<number>();
  // @ts-expect-error
  await split.enqueue({ tags: ["a"] });
  // @ts-expect-error
  app.task("mismatch", { schema }, (input: { tags: string }) => input.tags);
  // @ts-expect-error
  app.task("input", { schema, cron: "@daily", cronInput: { tags: 1 } }, () => {});
  // @ts-expect-error
  app.task("setting", { rate_limit: 1 }, () => {});

  const review = app.task("review", async (_input, { step }) => {
    typeOf(await step.waitForSignal("a", "a", { schema, timeoutMs: 1 })).is<{ tags: string[]; limit: number }>();
    typeOf(await step.waitForSignal("b", "b")).is<unknown>();
    typeOf(step.emit(new Date())).is<void>();
    await step.run("c", () => step.emit(1));
  });
  declare const request: import("node:http").IncomingMessage;
  for await (const event of (await review.enqueue()).events<string>({ after: request.headers["last-event-id"] })) {
    if (event.type === "output") typeOf(event.value).is<string>();
    if (event.type === "end") typeOf(event.state).is<import("mortarmq").JobStateName>();
  }
  await new App({ store: (await import("mortarmq/tasks")).directoryStore("a"), inlineBytes: 0 }).store.erase({ key: "a" });

  const ocr = app.remote("ocr", { schema: z.object({ page: z.int(), lang: z.string().default("en") }), result: z.coerce.date() });
  typeOf(await (await ocr.enqueue({ page: 1 })).result()).is<Date>();
  typeOf((await ocr.schedule("a", { page: 1 }, { cron: "@daily", timeZone: "UTC" })).input?.lang).is<string | undefined>();
  const count = app.remote<{ text: string }, number>("count");
  app.task("caller", async (_input, { step }) => {
    typeOf(await step.wait("b", await step.map("a", count, [{ text: "a" }]))).is<number[]>();
    // @ts-expect-error
    await step.start("c", ocr, { page: "1" });
  });
  typeOf(await (await app.remote("bare").enqueue()).result()).is<unknown>();
  // @ts-expect-error
  await count({ text: "a" });
  // @ts-expect-error
  app.remote("options", { unique: true });
  // @ts-expect-error
  await resize.schedule("a", { width: 1 }, { cron: "@daily" });

  const sweep = app.task("sweep", () => {});
  typeOf(await (await sweep.enqueue()).result()).is<null>();
  await sweep.enqueue(undefined, { delayMs: 1 });
  // @ts-expect-error
  await sweep.enqueue({ delayMs: 1 });
  const chain = app.task("chain", (value: number) => new Publish("next", [{ value }]));
  typeOf(await (await chain.enqueue(1)).result()).is<null>();

  const client = new Client();
  const published = await client.publish("t", 1);
  await Promise.all([client.job("t", published), client.job(published), client.reschedule("id", 1)]);
  await client.updateGroup("t", { rate_limit: 10 });
  await Promise.all([client.pause("t"), client.pause("t", "g"), client.pause("t", { durationMs: 1 })]);
  // @ts-expect-error
  await client.pause("t", 30);

  await resize.followUp({ width: 1 }, { delayMs: 1 });
  // @ts-expect-error
  await resize.followUp({ width: "1" });
  // @ts-expect-error
  await resize.followUp({ width: 1 }, { idempotencyKey: "k" });
  typeOf(await resize.enqueued()).is<{ width: number }[]>();
  split.onDead((job) => typeOf(job.input).is<{ tags: string[]; limit: number } | undefined>());
  const general: Task<{ width: number }, string> = resize;
  await Promise.all([{ width: 1 }].map(general));
  app.task("context", (_input: number, context: Context) => context.id);

  declare function transaction<T>(run: (tx: { query(): number }) => Promise<T>): Promise<T>;
  const withUser = (job: RunningJob, next: Next) => next({ user: job.id });
  const billing = new App({ name: "billing", logger: pino(), timeoutMs: 1 })
    .use(async (_job, next) => transaction((tx) => next({ tx })))
    .use(async (job, next) => void (job.tx.query(), await next()))
    .use((_job, next) => next())
    .use(withUser);
  const charge = billing.task("charge", (order: number, { tx, user }) => user.repeat(tx.query() + order));
  typeOf(await (await charge.enqueue(1)).result()).is<string>();
  await charge(1, { tx: { query: () => 1 }, user: "ada" });
  // @ts-expect-error
  await charge(1);
  // @ts-expect-error
  app.task("unprovided", (_input: number, { tx }) => tx);
  const plain: App = app.use((_job, next) => next());
  const apps: App[] = [plain, billing];
  // @ts-expect-error
  const provided: typeof billing = plain;
  plain.client = new App(client, { name: "shop", logger: console }).client;
  await plain.run({ logger: { info(_text: string) {}, warn(_text: string) {}, error(_text: string, _error: unknown) {} } });

  typeOf(await resize.enqueueMany([{ width: 1 }], { priority: 1 })).is<JobHandle<string>[]>();
  // @ts-expect-error
  await resize.enqueueMany([{ width: "1" }]);
  const album = app.task("album", async (_input: number, { step }) => {
    typeOf(await step.run("list", async () => [1])).is<number[]>();
    typeOf(await step.run("mail", () => {})).is<null>();
    typeOf(await step.run("own", { use: (_job, next) => next({ db: 1 }) }, ({ db }) => db)).is<number>();
    typeOf(await step.load<number>("cursor")).is<number | undefined>();
    const jobs = await step.map("resize", resize, [{ width: 1 }], { key: "a" });
    const [words, paid] = [await step.start("split", split, { tags: "a" }), await step.start("charge", charge, 1)];
    typeOf(await step.wait("one", await step.start("sweep", sweep))).is<null>();
    typeOf(await step.wait("all", jobs, { timeoutMs: 1 })).is<string[]>();
    typeOf(await step.wait("mixed", [words, paid])).is<[number, string]>();
    typeOf(await step.wait("settled", jobs, { returnExceptions: true })).is<(string | JobError)[]>();
    typeOf(await step.wait("maybe", words, { returnExceptions: Date.now() > 0 })).is<number | JobError>();
    typeOf(await step.loop("poll", 0, async (count) => (count < 9 ? count + 1 : step.done("over")))).is<string>();
    typeOf(await step.loop("void", { at: 0 }, ({ at }) => (at ? step.done() : { at: 1 }))).is<null>();
    // @ts-expect-error
    await step.loop("state", 0, () => "1");
    // @ts-expect-error
    await step.start("input", resize, { width: "1" });
    // @ts-expect-error
    await step.start("none", resize);
    // @ts-expect-error
    await step.map("inputs", resize, [1]);
    // @ts-expect-error
    await step.start("key", sweep, undefined, { idempotencyKey: "k" });
    // @ts-expect-error
    await step.wait("unawaited", step.start("sweep", sweep));
  });
  album.onDead((_job, { step }) => step.sleep("later", 1));
  typeOf((await (await album.enqueue(1)).progress<string>()).value).is<string | undefined>();

  declare const pool: import("pg").Pool;
  const handler = idempotent(pool, { scope: "test", key: (message) => message.text() }, (message, db) => db.query(message.topic));
  typeOf(handler).is<(message: Delivery) => Promise<void>>();
  new Worker(client, "t", idempotent(pool, { scope: "test", key: (message) => message.text() }, (message) => message.attempt));
  const pay = app.task("pay", idempotent(pool, { scope: "test", key: (input: { id: string }) => input.id }, async ({ id }) => id));
  typeOf(await (await pay.enqueue({ id: "a" })).result()).is<string | null>();
  // @ts-expect-error
  await pay.enqueue({ id: 1 });
  const tag = billing.task("tag", { schema }, idempotent(pool, { scope: "test", key: (_input, job) => job.id }, (input, _db, { user }) => {
    typeOf(input).is<{ tags: string[]; limit: number }>();
    return user;
  }));
  typeOf(await (await tag.enqueue({ tags: "a" })).result()).is<string | null>();
`;

test("the compiler checks inputs and results", async (t) => {
  const directory = writeFiles(t, { "program.ts": PROGRAM });
  const flags = "--ignoreConfig --noEmit --strict --skipLibCheck --target es2025 --module nodenext --types node";

  const tsc = startNode(
    t,
    directory,
    join(PACKAGE, "node_modules/@typescript/native/bin/tsc"),
    ...flags.split(" "),
    "program.ts",
  );
  assert.equal(await tsc.exited, 0, tsc.output);
});
