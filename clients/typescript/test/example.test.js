import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { COMMAND, PACKAGE, startNode, writeFiles } from "./support-tasks.js";
import { client, newTopic, until } from "./support.js";

function read(name) {
  return readFileSync(join(PACKAGE, "../../examples/web-app-ts", name), "utf8");
}

test("the web application", async (t) => {
  const directory = writeFiles(t, { "server.ts": read("server.ts"), "tasks.ts": read("tasks.ts") });
  const server = startNode(t, directory, "server.ts");
  startNode(t, directory, COMMAND, "tasks.ts");
  await until(() => server.output.endsWith("\n"));

  const call = async (method, path, body, headers) => {
    const response = await fetch(server.output.trim() + path, { method, headers, body: JSON.stringify(body) });
    return { status: response.status, ...(await response.json()) };
  };
  const submit = async (body, headers) => (await call("POST", "/jobs", body, headers)).url;
  const reaches = (url, state) => until(async () => (await call("GET", url)).state === state);

  const done = await submit({ text: "to be or not to be" }, { "idempotency-key": "a" });
  assert.equal(await submit({ text: "to be or not to be" }, { "idempotency-key": "a" }), done);
  await reaches(done, "done");
  assert.deepEqual(await call("GET", done), { status: 200, state: "done", attempts: 1, words: 6 });
  assert.equal((await call("DELETE", done)).status, 409);

  const later = await submit({ text: "later", delayMs: 3_600_000 });
  assert.equal((await call("GET", later)).state, "delayed");
  assert.deepEqual(await call("DELETE", later), { status: 200, state: "canceled" });

  const failed = await submit({ text: " " });
  await reaches(failed, "dead");
  assert.deepEqual(await call("GET", failed), { status: 200, state: "dead", attempts: 1, words: null });

  for (const body of [undefined, [], { text: 1 }, { text: "a", delayMs: "1h" }, { text: "a", dealy: 1 }]) {
    assert.equal((await call("POST", "/jobs", body)).status, 400, JSON.stringify(body));
  }
  const foreign = await client.publish(await newTopic(), 1);
  assert.equal((await call("DELETE", `/jobs/${foreign.id}`)).status, 404);
  assert.equal((await call("GET", "/jobs/malformed")).status, 400);
});
