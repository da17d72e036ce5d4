/** What stops the command. It imports little, so that its handlers are installed before anything slow. */

import { constants } from "node:os";

/** The first signal aborts it, with its name as the reason. The second ends the process. */
export function stopSignal(): AbortSignal {
  const controller = new AbortController();

  let firstAt: number | undefined;
  const onSignal = (name: NodeJS.Signals): void => {
    firstAt ??= performance.now();
    if (performance.now() - firstAt > SIGNAL_ECHO_MS) process.exit(128 + constants.signals[name]);
    controller.abort(name);
  };
  process.on("SIGTERM", onSignal).on("SIGINT", onSignal);

  // A signal ends npm and the shell that it has started, which passes nothing on.
  if (isForegroundOfNpm()) {
    const { ppid } = process;
    setInterval(() => {
      if (process.ppid !== ppid) controller.abort("SIGTERM");
    }, PARENT_CHECK_MS).unref();
  }
  return controller.signal;
}

/** The broker of `--dev` stops with a killed reloader, so the supervisor could settle no job any more. */
export function endWithReloader(reloaderPid: number): void {
  setInterval(() => {
    if (process.ppid !== reloaderPid) process.exit(1);
  }, PARENT_CHECK_MS).unref();
}

/** Keeps a child's stop signals from the app's listeners, which may exit or kill the programs of a running job. */
export class HeldSignals {
  /** The first that the child or its parent has got. */
  #name: NodeJS.Signals | undefined;

  constructor() {
    // Node.js binds a signal to the `process.emit` of the time at which it gets its first listener.
    const emitter = process as { emit: (event: string, ...args: unknown[]) => unknown };
    const { emit } = emitter;
    for (const name of ["SIGTERM", "SIGINT"] as const) {
      const preloaded = process.rawListeners(name);
      process.removeAllListeners(name);
      emitter.emit = (event, ...args) => {
        if (event === name) this.add(name);
        else emit.call(process, event, ...args);
      };
      process.on(name, this.add);
      emitter.emit = emit;
      for (const listener of preloaded) process.on(name, listener);
    }
  }

  readonly add = (name: NodeJS.Signals): void => {
    this.#name ??= name;
  };

  /** Calls the listeners, and gives them some time unless the event loop runs empty. */
  async release(): Promise<void> {
    const name = this.#name;
    if (!name || process.listeners(name).every((listener) => listener === this.add)) return;

    process.emit(name, name);
    await new Promise((resolve) => {
      process.once("beforeExit", resolve);
      setTimeout(resolve, LISTENERS_MS).unref();
    });
  }
}

/** Every descendant of npm has its variables, also one that is meant to outlive its parent. */
function isForegroundOfNpm(): boolean {
  const script = process.env.npm_lifecycle_script ?? "";
  const hasBackgroundJob = /(?<![&>])&(?![&>])/.test(script);
  return /mortarmq-worker|command\/main\.js/.test(script) && !hasBackgroundJob;
}

/** `npx` forwards the signal that a terminal sends to the whole group, so a repeat within this time does not count. */
const SIGNAL_ECHO_MS = 1000;
const PARENT_CHECK_MS = 100;
const LISTENERS_MS = 2000;
