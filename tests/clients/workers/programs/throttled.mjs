// An app whose jobs call an API on loopback, and pause their task when it answers 429. throttled.py mirrors it.

import { App, Postpone } from "mortarmq/tasks";

export const app = new App();

app.task("call", async (input, job) => {
  const response = await fetch(`http://127.0.0.1:${process.env.API_PORT}/${process.env.WORKER}/${job.id}`);

  if (response.status === 429) {
    throw new Postpone({ delayMs: response.headers.get("Retry-After") * 1000, pauseTask: true });
  }
});
