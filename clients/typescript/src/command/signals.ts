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

/** For a child, which its parent stops. Returns the signals that it has got, as from systemd. */
export function ignoreSignals(): Set<string> {
  const names = new Set<string>();
  const record = (name: string): void => void names.add(name);
  process.on("SIGTERM", record).on("SIGINT", record);
  return names;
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
