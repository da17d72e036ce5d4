// The app that the variable APP describes as JSON, with the option names of Python. versions.py mirrors it.

import { App } from "mortarmq/tasks";

import { declare } from "./app.mjs";

const description = JSON.parse(process.env.APP);
export const app = new App({ name: description.name });

for (const [name, options] of Object.entries(description.tasks)) {
  const { max_attempts, max_leases, rate_limit, cron, cron_arguments, on_dead } = options;
  const settings = { maxAttempts: max_attempts, maxLeases: max_leases, rateLimit: rate_limit };
  const task = declare(name, { ...settings, cron, cronInput: cron_arguments }, app);
  if (on_dead) task.onDead(() => {});
}
