import { App } from "mortarmq/tasks";

const app = new App();
// The block outlasts the lease, which only the standby thread can renew.
const block = app.task("block", { leaseMs: 2000, maxAttempts: 1 }, () => {
  return Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4000);
});

async function main() {
  const stopping = new AbortController();
  const worker = app.run({ signal: stopping.signal });
  // The thread has started when the broker has its long poll.
  const isPolling = async () => (await app.client.getGroup("block")).workers?.some(({ waiting }) => waiting > 0);
  while (!(await isPolling().catch(() => false))) await new Promise((resolve) => setTimeout(resolve, 20));

  console.log("result:", await (await block.enqueue()).result().finally(() => stopping.abort()));
  await worker;
  await app.client.getTopic("missing").catch(({ name }) => console.log("error:", name));
}

void main();
