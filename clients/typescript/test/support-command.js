import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { App } from "mortarmq/tasks";

import { COMMAND, newName, startNode, writeFiles } from "./support-tasks.js";
import { client, until } from "./support.js";

/** An application with one task, which runs the function of `FUNCTIONS` that its input names. */
export function application(t, { options = {}, prelude = "", app = "new App()" } = {}) {
  const name = newName();
  const source = `
    import { execSync } from "node:child_process";
    import { existsSync, readFileSync } from "node:fs";
    import { setTimeout as sleep } from "node:timers/promises";
    import { App } from "mortarmq/tasks";
    ${prelude}

    const kept = [];
    const fail = () => { throw new Error("in a callback"); };
    const untilGo = async () => { while (!existsSync("go")) await sleep(10); };
    const FUNCTIONS = {
      pid: () => process.pid,
      hold: async ({ attempt }) => (await untilGo(), attempt),
      forget: () => void sleep(50).then(() => { throw new Error("forgotten"); }),
      forge: () => new Promise(() => setTimeout(() => { throw new Error("bad\\nforged\\x1b[2K\\u202e"); })),
      forgetAndHold: () => (FUNCTIONS.forget(), new Promise(() => {})),
      share: ({ attempt }) => ((kept.timer ??= setInterval(() => kept.callback?.(), 10)), untilGo().then(() => attempt)),
      throwInShared: () => new Promise(() => (kept.timer ??= setInterval(fail, 10), kept.callback = fail)),
      spawnAndBlock: () => execSync("echo grandchild $$; exec sleep 600", { stdio: "inherit" }),
      wait: async () => app.job(readFileSync("awaited", "utf8")).result(),
      exit: () => process.exit(7),
      block: () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0),
      nap: ({ attempt }) => sleep(1000, attempt),
      leak: () => void kept.push(Buffer.alloc(300 << 20, 1)),
    };
    export const app = ${app};
    app.task("${name}", ${JSON.stringify({ maxAttempts: 1, ...options })}, (kind, context) => {
      console.log("running", kind, "in", process.pid);
      return FUNCTIONS[kind](context);
    });`;
  const directory = writeFiles(t, { "tasks.js": source });

  return {
    directory,
    task: new App(client).task(name, { maxAttempts: 1, ...options }, () => {}),
    start: (...flags) => startNode(t, directory, COMMAND, "tasks.js", ...flags),
    go: () => writeFileSync(join(directory, "go"), ""),
  };
}

/** Enqueues a job, and waits until it runs. Returns it with the id of its process. */
export async function running(worker, task, kind) {
  const job = await task.enqueue(kind);
  const line = new RegExp(`running ${kind} in (\\d+)`);
  await until(() => line.test(worker.output));
  return Object.assign(job, { pid: Number(line.exec(worker.output)[1]) });
}

/** An orphan that has ended stays a zombie where the first process of a container reaps none. */
export function isAlive(pid) {
  try {
    process.kill(pid, 0);
    return process.platform !== "linux" || !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}
