"use strict";

const { dirname, join } = require("node:path");
const { version, optionalDependencies } = require("./package.json");

function lacksGlibc() {
  if (process.platform !== "linux") return false;

  // With its network section, a report looks up the name of every open socket's peer.
  const { excludeNetwork } = process.report;
  process.report.excludeNetwork = true;
  const { glibcVersionRuntime } = process.report.getReport().header;
  process.report.excludeNetwork = excludeNetwork ?? false;
  return !glibcVersionRuntime;
}

function findManifest(name) {
  try {
    return require.resolve(`${name}/package.json`);
  } catch (error) {
    if (error.code === "MODULE_NOT_FOUND") return undefined;
    throw error;
  }
}

function binaryPath() {
  // Older installers ignore the field `libc`, and install the binary where it cannot start.
  const platform = `${process.platform}-${process.arch}${lacksGlibc() ? "-musl" : ""}`;
  const name = `mortarmq-server-${platform}`;
  const manifest = findManifest(name);
  if (manifest && require(manifest).version === version) return join(dirname(manifest), "bin", "mortarmq");

  if (name in optionalDependencies) {
    throw new Error(
      `mortarmq-server lacks its binary for ${platform}. Install version ${version} of the package ${name} from ` +
        "where you got mortarmq-server, or install again without omitting optional dependencies.",
    );
  }
  throw new Error(
    `mortarmq-server has no binary for ${platform}. Build the broker as docs/install.md in MortarMQ's repository ` +
      "describes, and set MORTARMQ_BINARY to its path. Or run it in a container, and set MORTARMQ_URL.",
  );
}

module.exports = { binaryPath };
