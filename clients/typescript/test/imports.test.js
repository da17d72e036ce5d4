// The order of the package's modules.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import typescript from "typescript";

const PACKAGE = new URL("..", import.meta.url);

/** It reads the build, in which the imports of types are gone. */
function importsOf(module) {
  const url = new URL(module, PACKAGE);
  const names = typescript.preProcessFile(readFileSync(url, "utf8")).importedFiles.map(({ fileName }) => fileName);
  return names.filter((name) => name.startsWith(".")).map((name) => new URL(name, url).href.slice(PACKAGE.href.length));
}

test("imports form no cycle at run time", () => {
  const checked = new Set();
  const check = (module, importers) => {
    assert(!importers.includes(module), [...importers, module].join(" imports "));
    if (checked.has(module)) return;
    checked.add(module);
    for (const imported of importsOf(module)) check(imported, [...importers, module]);
  };

  const { bin, exports } = JSON.parse(readFileSync(new URL("package.json", PACKAGE), "utf8"));
  for (const module of [...Object.values(bin), ...Object.values(exports).flatMap((it) => it.import ?? [])]) {
    check(module, []);
  }
  assert(checked.has("dist/runner/attempt.js"));
});

test("the dispatcher and the plain worker load nothing of tasks", () => {
  // A set visits what is added during the loop.
  const loaded = new Set(["dist/worker/session.js"]);
  for (const module of loaded) for (const imported of importsOf(module)) loaded.add(imported);

  assert(loaded.has("dist/dispatcher/lanes.js"));
  assert.deepEqual(
    [...loaded].filter((module) => /^dist\/(tasks\/|runner\/index)/.test(module)),
    [],
  );
});
