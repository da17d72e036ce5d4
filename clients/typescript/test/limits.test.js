import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { batchOf, client, newTopic, start, until } from "./support.js";

/** Starts a worker whose handlers never finish. `keys` collects those of their messages. */
function hold(t, topic, options) {
  const keys = [];
  const handle = async ({ key, signal }) => {
    keys.push(key ?? "-");
    await once(signal, "abort");
  };
  return { keys, ...start(t, topic, handle, { graceMs: 0, ...options }) };
}

const withKeys = (keys) => batchOf(keys.length, (index) => keys[index]);

for (const limit of ["rate_limit", "max_leases", "max_leases_per_key", "key_interval_ms", "max_priority"]) {
  test(`${limit} turns prefetch off`, async (t) => {
    const topic = await newTopic({ partitions: null, [limit]: 9 });
    await client.publishBatch(topic, batchOf(20));

    const { keys, log } = hold(t, topic, { group: "new", concurrency: 3, prefetch: 50 });
    await until(() => keys.length === 3);
    assert.equal((await client.getGroup(topic, "new")).in_flight, 3);
    assert.deepEqual(log, [`mortarmq ${topic}/new: prefetch is off, because it would defeat ${limit}`]);
  });
}

for (const [setting, leases] of Object.entries({ keep_latest: 3, fair: 20 })) {
  test(`prefetch under ${setting} leases ${leases}`, async (t) => {
    const topic = await newTopic();
    await client.updateGroup(topic, { order: "none", [setting]: true });
    await client.publishBatch(topic, batchOf(20, String));

    const { keys, log } = hold(t, topic, { concurrency: 3, prefetch: 50 });
    await until(async () => keys.length === 3 && (await client.getGroup(topic)).in_flight === leases);
    assert.doesNotMatch(log.join(), /order=none/);
  });
}

test("a hot key wastes no rate", async (t) => {
  const topic = await newTopic();
  await client.updateGroup(topic, "default", { rate_limit: 3, rate_interval_ms: "1h" });
  await client.publishBatch(topic, withKeys("aaaabc"));

  const { keys } = hold(t, topic, { concurrency: 8 });
  await until(() => keys.join("") === "abc");
});

test("the first hot key is released", async (t) => {
  const topic = await newTopic({ max_leases: 4 });
  await client.publishBatch(topic, withKeys([undefined, ..."aaaabc"]));

  const { keys } = hold(t, topic, { concurrency: 8 });
  await until(() => keys.join("") === "-abc");
});

test("an urgent job passes its key", async (t) => {
  const topic = await newTopic({ partitions: null, max_priority: 1 });
  await client.publish(topic, "slow", { key: "k" });
  const { keys } = hold(t, topic, { concurrency: 2 });
  await until(() => keys.length === 1);

  await client.publish(topic, "urgent", { key: "k", priority: 1 });
  await until(() => keys.length === 2);
});
