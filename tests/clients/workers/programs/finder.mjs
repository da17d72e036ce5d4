// Makes the call that each line of its input describes, and prints the outcome. finder.py mirrors it.

import { createInterface } from "node:readline";

import { App, Reject } from "mortarmq/tasks";

/** What the call has yielded or reported, and the tags that its jobs have read. */
const seen = [];
const logger = { info() {}, warn() {}, error() {} };

function define(name, taskNames) {
  const app = new App({ name, logger });
  const tasks = {};

  async function work({ error, child }, { tags, step }) {
    seen.push(tags);
    if (error) throw new Reject(error);
    if (!child) return;

    const options = optionsOf(child.options, tasks);
    if (child.by === "follow_up") await tasks.mail.followUp(child.input, options);
    else if (child.by === "start") await step.start("child", tasks.mail, child.input, options);
    else if (child.by === "wait")
      await step.wait("result", await step.start("child", tasks.mail, child.input, options));
    else await step.map("children", tasks.mail, [child.input], options);
    if (child.then_fail) throw new Error("no connection");
  }

  for (const task of taskNames) {
    const options = { maxAttempts: 2, backoffMs: 3_600_000, unique: task === "unique" };
    tasks[task] = app.task(task, options, work);
  }
  tasks.doomed?.onDead((job, context) => void seen.push(job.tags, context.tags));
  return [app, tasks];
}

function camel(name) {
  return name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
}

function optionsOf(given, tasks) {
  const options = Object.fromEntries(Object.entries(given).map(([name, value]) => [camel(name), value ?? undefined]));
  for (const name of ["since", "until"]) if (options[name]) options[name] = new Date(options[name]);
  if (options.onProgress) options.onProgress = (result) => seen.push(plain(result));
  if (options.task?.object) options.task = tasks[options.task.object];

  const { delay, ...others } = options;
  return delay ? { ...others, delayMs: delay * 1000 } : others;
}

async function collect(result) {
  if (!result[Symbol.asyncIterator]) return result;
  for await (const { id, task, tags, input, message } of result) {
    seen.push(message ? { id, input: message.payload } : { id, task, tags, input });
  }
}

function plain(result) {
  if (result?.failed) {
    return { ...result, failed: Object.fromEntries(result.failed.map(({ id, error }) => [id, error.problem])) };
  }
  if (!result?.states) return result ?? null;
  const { otherErrors, ...others } = result;
  return { ...others, other_errors: otherErrors };
}

async function perform(app, tasks, method, subject, value, given) {
  const options = optionsOf(given, tasks);
  switch (method) {
    case "enqueue":
      return (await tasks[subject].enqueue(value, options)).id;
    case "enqueue_many":
      return (await tasks[subject].enqueueMany([{ note: "a" }, { note: "b" }], options)).map(({ id }) => id);
    case "call":
      return tasks[subject](value);
    case "drain":
      return app.drain({ raiseErrors: false });
    case "list_jobs":
      return collect(tasks[subject].listJobs());
    case "purge":
      return (await app.job(subject).purge()).purged;
  }
  return collect(subject === null ? app[camel(method)](options) : app.client[camel(method)](subject, options));
}

for await (const line of createInterface(process.stdin)) {
  const [name, taskNames, ...call] = JSON.parse(line);
  const outcome = await perform(...define(name, taskNames), ...call).then(
    (result) => ({ result: plain(result) }),
    (error) => ({ error: `${error.name}: ${error.message}`, result: plain(error.result) }),
  );
  console.log(JSON.stringify({ ...outcome, seen: seen.splice(0) }));
}
