// Addresses, credentials and TLS, the errors when they are wrong, and the broker for users' own tests.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { AuthenticationError, Client, RefusedError, UnreachableError } from "mortarmq";
import { Broker } from "mortarmq/testing";

import { downUrl, failure, start, stub } from "./support.js";

function temporaryDirectory(t) {
  const directory = mkdtempSync(join(tmpdir(), "test-"));
  t.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

function runProgram(source, variables) {
  const options = { env: { ...process.env, ...variables }, encoding: "utf8" };
  return execFileSync(process.execPath, ["--input-type=module", "--eval", source], options);
}

test("an unreachable broker is a typed error with a remedy", async (t) => {
  const urls = await downUrl(t);
  const client = new Client({ urls, timeoutMs: 3000 });
  const calls = [client.publish("jobs", 1), client.listTopics(), start(t, "jobs", () => {}, { client }).done];
  for (const { reason } of await Promise.allSettled(calls)) {
    assert(reason instanceof UnreachableError && reason instanceof RefusedError, reason);
    assert.match(reason.message, RegExp(`cannot connect to ${urls}.*Check that the broker`));
  }
});

test("a wrong token is a typed error with a remedy, and a missing grant is named", async (t) => {
  const [token, password] = ["test-token-0123456789", "pässword:of-admin"];
  const sha256 = createHash("sha256").update(token).digest("hex");
  const tokens = [{ name: "reader", sha256, grants: [{ action: "consume", patterns: ["*"] }] }];
  const broker = await Broker.start({ config: { tokens, admin_password: password } });
  t.after(() => broker.stop());
  await broker.client({ auth: { username: "admin", password } }).createTopic("jobs");

  const client = broker.client({ token: "not-the-secret" });
  for (const { reason } of await Promise.allSettled([
    client.publish("jobs", 1),
    start(t, "jobs", () => {}, { client }).done,
  ])) {
    assert(reason instanceof AuthenticationError && reason.outcome === "refused", reason);
    assert.match(reason.remedy, /set MORTARMQ_TOKEN/);
  }
  const program = `import { Client } from "mortarmq"; await new Client().publish("jobs", 1).catch(console.log)`;
  const output = runProgram(program, { MORTARMQ_URL: ` ${broker.url}/ ,`, MORTARMQ_TOKEN: `${token}\n` });
  assert.match(output, /^ForbiddenError: .*produce/);
});

test("TLS needs the broker's CA", async (t) => {
  const cwd = temporaryDirectory(t);
  execFileSync(process.env.MORTARMQ_BINARY, ["init"], { cwd, stdio: "ignore" });
  const files = readFileSync(join(cwd, "mortarmq.toml"), "utf8").matchAll(/^(tls_cert|tls_key) = "(.*)"/gm);
  const config = Object.fromEntries([...files].map(([, key, file]) => [key, join(cwd, file)]));
  const broker = await Broker.start({ config });
  t.after(() => broker.stop());

  // The timeout shows that it does not retry.
  const expected = { name: "UnreachableError", message: /certificate.*NODE_EXTRA_CA_CERTS/ };
  await assert.rejects(broker.client({ timeoutMs: 3600_000 }).publish("jobs", 1), expected);
  const program = `import { Client } from "mortarmq"; console.log(await new Client().listTopics())`;
  const variables = { MORTARMQ_URL: broker.url, NODE_EXTRA_CA_CERTS: join(cwd, "mortarmq-ca.pem") };
  assert.equal(runProgram(program, variables), "[]\n");
});

test("a server that is no broker is named as such", async (t) => {
  const { url } = await stub(t, [404, "\x1b[2JNot here"]);
  await assert.rejects(new Client(url).publish("jobs", 1), /not as a broker does: "\\u001b.*HTTP listener/);
});

test("a redirect is not followed", async (t) => {
  const { url, requests } = await stub(t, [307, "", { location: "/elsewhere" }]);
  await assert.rejects(new Client(url).publish("jobs", 1), { name: "InvalidRequestError", message: /redirect/ });
  assert.equal(requests.length, 1);
});

test("an error from stale state is retried", async (t) => {
  const { url } = await stub(t, failure(404, "UNKNOWN_TOPIC", "refused", { stale: true }), [200, '{"name":"jobs"}']);
  assert.deepEqual(await new Client(url).getTopic("jobs"), { name: "jobs" });
});

test("a bad option is rejected without showing a secret", () => {
  for (const [options, cause] of [
    ["localhost:7191", "not the URL of a node"],
    ["http://127.0.0.1:99999", "not the URL of a node"],
    ["http://127.0.0.1/?a", "not the URL of a node"],
    ["http://ann:secret@127.0.0.1", "must not contain credentials"],
    [[], "at least one node"],
    [{ token: "secret\nX: y" }, "not printable"],
    [{ token: "secret", auth: { username: "a", password: "b" } }, "not both"],
    [{ timeoutMs: 0 }, "positive"],
    [{ url: "http://secret" }, 'unknown name "url"'],
    [{ auth: { user: "a", password: "secret" } }, 'unknown name "user"'],
    [new URL("http://ann:secret@127.0.0.1"), "must be an object"],
  ]) {
    assert.throws(
      () => new Client(options),
      ({ message }) => message.includes(cause) && !message.includes("secret"),
    );
  }
  assert.throws(() => new Client("http://127.0.0.1", { token: "a" }), /one argument/);
});

test("a test's broker ignores the developer's variables, and leaves nothing behind if the process exits", async (t) => {
  const directory = temporaryDirectory(t);
  const program = `import { Broker } from "mortarmq/testing"; console.log((await Broker.start()).url); process.exit()`;
  const urls = runProgram(program, { TMPDIR: directory, MORTARMQ_DATA_DIR: join(directory, "precious") });
  assert.deepEqual(readdirSync(directory), []);
  await assert.rejects(new Client({ urls, timeoutMs: 600 }).listTopics(), UnreachableError);
});

test("a test's broker ignores a node in the working directory", async (t) => {
  const [directory, previous] = [temporaryDirectory(t), process.cwd()];
  const own = await Broker.start({ config: { data_dir: join(directory, "data") } });
  await own.client().createTopic("precious");
  await own.stop();
  process.chdir(directory);
  try {
    for (const config of [{}, { data_dir: "data" }]) {
      const broker = await Broker.start({ config });
      assert.deepEqual(
        await broker
          .client()
          .listTopics()
          .finally(() => broker.stop()),
        [],
      );
    }
  } finally {
    process.chdir(previous);
  }
});

test("the client of a test's broker ignores the developer's token", () => {
  const program = `import { Broker } from "mortarmq/testing";
    console.log(await (await Broker.start()).client().listTopics());
    process.exit()`;
  assert.equal(runProgram(program, { MORTARMQ_TOKEN: "for-another-bröker" }), "[]\n");
});

test("a test's broker that cannot start says why", async () => {
  await assert.rejects(Broker.start({ binary: "no-such-binary" }), /set MORTARMQ_BINARY/);
  await assert.rejects(Broker.start({ config: { no_such_key: 1 } }), /unknown key/);
  await assert.rejects(async () => (await Broker.start({ lease_ms: 1 })).stop(), /unknown name "lease_ms"/);
});

for (const [kind, replacement] of Object.entries({
  "an arrow": "(input, init) => call(input, init)",
  "a function": "function fetch(input, init) { return call(input, init); }",
  "an async function": "async function fetch(input, init = {}) { return call(input, init); }",
  "a marked function":
    "Object.assign(function fetch(input, init = {}) { return call(input, init); }, { patched: true })",
  "a proxy": "new Proxy(original, { apply: (_target, _this, args) => call(...args) })",
})) {
  test(`requests use ${kind} that has replaced fetch before the import`, async (t) => {
    const broker = await Broker.start({ redirectApps: false });
    t.after(() => broker.stop());
    const program = `
      const original = globalThis.fetch;
      const call = (input, init) => (console.log("called"), original(input, init));
      globalThis.fetch = ${replacement};
      await new (await import("mortarmq")).Client().listTopics();`;
    assert.equal(runProgram(program, { MORTARMQ_URL: broker.url }), "called\n");
  });
}

test("requests use any fetch that is replaced after the import", async (t) => {
  const broker = await Broker.start({ redirectApps: false });
  t.after(() => broker.stop());
  const program = `
    const client = new (await import("mortarmq")).Client();
    await client.listTopics();
    const original = globalThis.fetch;
    globalThis.fetch = function fetch(input, init = undefined) { console.log("called"); return original(input, init); };
    await client.listTopics();`;
  assert.equal(runProgram(program, { MORTARMQ_URL: broker.url }), "called\n");
});

test("the CA of the environment refuses plain HTTP, except to a test broker", async (t) => {
  const url = await downUrl(t);
  const source = `
    import assert from "node:assert/strict";
    import { Client } from "mortarmq";
    import { App } from "mortarmq/tasks";
    import { Broker } from "mortarmq/testing";

    const app = new App({ name: "shop", timeoutMs: 500 });
    const task = app.task("mail", () => {});
    for (const call of [() => app.client.listTopics(), () => task.enqueue(), () => app.run()]) {
      await assert.rejects(call, /MORTARMQ_TLS_CA is set, but .* without encryption; write https:/);
    }

    const broker = await Broker.start();
    await task.enqueue();
    await new Client({ urls: broker.url, token: "" }).listTopics();
    await broker.stop();

    const unlisted = await Broker.start({ redirectApps: false });
    await unlisted.client().listTopics();
    await unlisted.stop();`;
  const variables = { MORTARMQ_TEST_REAL_BROKER: "1", MORTARMQ_TEST_BROKERS: "", MORTARMQ_TOKEN: "secret" };
  runProgram(source, { ...variables, MORTARMQ_URL: url, MORTARMQ_TLS_CA: "ca.pem" });
});
