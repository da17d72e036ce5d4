#!/usr/bin/env node
// Runs the broker's binary with this process's arguments, streams and signals, and ends as the binary does.
"use strict";

const { spawn } = require("node:child_process");
const { closeSync, openSync } = require("node:fs");
const { constants } = require("node:os");
const { binaryPath } = require("./index.cjs");

function fail(error) {
  console.error(`error: ${error.message}`);
  process.exit(1);
}

function hasTerminal() {
  try {
    closeSync(openSync("/dev/tty", "r"));
    return true;
  } catch {
    return false;
  }
}

function launch() {
  // A terminal sends Ctrl-C to the child too, and the broker takes a second signal as an order to exit at once.
  const passesInterrupt = !hasTerminal();
  // The listeners come first, so that no signal can end this process and leave the child behind.
  process.on("SIGINT", () => passesInterrupt && child.kill("SIGINT"));
  process.on("SIGTERM", () => child.kill("SIGTERM"));
  process.on("SIGHUP", () => child.kill("SIGHUP"));

  const child = spawn(binaryPath(), process.argv.slice(2), { stdio: "inherit" });
  child.on("error", fail);
  child.on("exit", (code, signal) => {
    // After a signal, the code applies only if this process survives that signal, as it does SIGPIPE.
    process.exitCode = code ?? 128 + constants.signals[signal];
    // A shell leaves its loop only if the command has died of the interrupt.
    if (signal) process.removeAllListeners(signal).kill(process.pid, signal);
  });
}

try {
  launch();
} catch (error) {
  fail(error);
}
