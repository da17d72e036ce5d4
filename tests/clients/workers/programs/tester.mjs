// Starts a test broker and a child process, and waits to be killed. tester.py mirrors it.

import { spawn } from "node:child_process";

import { Broker } from "mortarmq/testing";

const broker = await Broker.start();
await broker.restart();
spawn("sleep", ["3600"], { stdio: "inherit" });
console.log("started");
