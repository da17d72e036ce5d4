// An app whose jobs call an API on loopback, and pause their task or key at a 429. throttled.py mirrors it.

import { App, Postpone } from "mortarmq/tasks";

export const app = new App();

app.task("call", async ({ tenant }, job) => {
  const response = await fetch(`http://127.0.0.1:${process.env.API_PORT}/${process.env.WORKER}/${tenant}/${job.id}`);

  if (response.status === 429) {
    const pauseKey = process.env.PAUSE === "key";
    throw new Postpone({ delayMs: response.headers.get("Retry-After") * 1000, pauseTask: !pauseKey, pauseKey });
  }
});
