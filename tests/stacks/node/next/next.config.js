/* global module, require */

const packages = process.env.PACKAGING === "external" ? ["mortarmq"] : [];

module.exports = require("next/package.json").version.startsWith("14.")
  ? { experimental: { cpus: 1, serverComponentsExternalPackages: packages }, outputFileTracing: false }
  : { experimental: { cpus: 1 }, serverExternalPackages: packages };
