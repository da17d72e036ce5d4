// The app's signals, transport and tracer take effect, although the command's parent never imports it.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { Broker } from "mortarmq/testing";

import { application, running } from "./support-command.js";
import { COMMAND, writeFiles } from "./support-tasks.js";
import { broker, until } from "./support.js";

test("a stop during the import takes no job", async (t) => {
  const { task, start } = application(t, { prelude: 'console.log("importing"); await sleep(3_600_000);' });
  const job = await task.enqueue("pid");
  const worker = start("--health-port", "0");
  await until(() => worker.output.includes("importing"));

  const url = `http://127.0.0.1:${/on port (\d+)/.exec(worker.output)[1]}`;
  assert.deepEqual([(await fetch(`${url}/healthz`)).status, (await fetch(`${url}/readyz`)).status], [200, 503]);
  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.equal((await job.status()).attempts, 0);
});

test("the app's own handlers of a signal and of the exit run", async (t) => {
  const prelude = 'process.on("SIGTERM", () => console.log("got it")).on("exit", () => console.log("cleaned up"));';
  const worker = application(t, { prelude }).start();
  await until(() => worker.output.includes(" serves "));

  worker.child.kill("SIGTERM");
  assert.equal(await worker.exited, 0);
  assert.match(worker.output, /got it[^]*cleaned up/);
});

test("a worker stops when the shell that npm started is gone", async (t) => {
  const { directory } = application(t);
  const env = { ...process.env, MORTARMQ_URL: broker.url, MORTARMQ_TOKEN: "", npm_lifecycle_script: "mortarmq-worker" };
  const shell = spawn("sh", ["-c", '"$0" "$1" tasks.js; true', process.execPath, COMMAND], { cwd: directory, env });
  let output = "";
  shell.stdout.on("data", (data) => (output += data));
  await until(() => output.includes(" serves "));

  shell.kill("SIGTERM");
  await once(shell, "close");
  assert.match(output, /has stopped/);
});

for (const [kind, prelude] of Object.entries({
  fetch: `
    const original = fetch;
    globalThis.fetch = (url, init) => (log(url), original(url, init));`,
  dispatcher: `
    const symbol = (new Headers(), Symbol.for("undici.globalDispatcher.1"));
    const original = globalThis[symbol];
    globalThis[symbol] = { dispatch: (request, handler) => (log(request.path), original.dispatch(request, handler)) };`,
})) {
  test(`the parent's requests use the app's ${kind}`, async (t) => {
    const log = 'const log = (url) => url.endsWith("/v1/work") && console.log("relayed by", process.pid);';
    const { task, start, go } = application(t, { prelude: log + prelude });
    const worker = start();
    const job = await running(worker, task, "hold");

    await until(() => worker.output.includes("relayed by"));
    const relay = Number(/relayed by (\d+)/.exec(worker.output)[1]);
    assert.notEqual(relay, job.pid);
    process.kill(relay, "SIGKILL");
    go();
    assert.equal(await job.result(), 1);
    worker.child.kill("SIGTERM");
    assert.equal(await worker.exited, 0);
  });
}

test("an outage during the start is not blamed on the app's transport", async (t) => {
  const own = await Broker.start({ redirectApps: false });
  t.after(() => own.stop());
  // The process has reached the broker before its start hooks, and the parent first tries after them.
  const prelude = `
    const own = new App({ urls: "${own.url}", timeoutMs: 1500 });
    own.onStart(() => (console.log("starting"), untilGo()));`;
  const { start, go } = application(t, { prelude, app: "own" });
  const worker = start();
  await until(() => worker.output.includes("starting"));

  await own.stop();
  go();
  await until(() => worker.output.includes("relays the requests"));
  assert.match(worker.output, /relays the requests, because the first one failed: the broker was down/);
});

test("a certificate that only the app accepts causes a relay", async (t) => {
  const cwd = writeFiles(t, {});
  execFileSync(process.env.MORTARMQ_BINARY, ["init"], { cwd, stdio: "ignore" });
  const files = readFileSync(join(cwd, "mortarmq.toml"), "utf8").matchAll(/^(tls_cert|tls_key) = "(.*)"/gm);
  const config = Object.fromEntries([...files].map(([, key, file]) => [key, join(cwd, file)]));
  const secure = await Broker.start({ config, redirectApps: false });
  t.after(() => secure.stop());

  // This changes neither `fetch` nor its dispatcher.
  const prelude = 'process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0";';
  const worker = application(t, { prelude, app: `new App({ urls: "${secure.url}" })` }).start();
  await until(() => worker.output.includes(" serves "));
  assert.match(worker.output, /relays the requests/);
});

test("the app's tracer records the settlements", async (t) => {
  const prelude = `
    const request = async ({ span, ...request }, _url, send) => {
      const response = await send(request);
      if (span?.action) console.log("span", span.action, span.messages[0].id);
      return response;
    };
    const tracing = { request, process: (message, _url, run) => (console.log("span process", message.id), run()) };`;
  const { task, start } = application(t, { prelude, app: "new App({ tracing })" });
  const worker = start();

  const { id } = await task.enqueue("pid");
  await until(() => worker.output.includes(`span process ${id}`) && worker.output.includes(`span ack ${id}`));
});
