// Adds the files to `dist` that the compiler does not write. `dist` has ES modules, and `dist/cjs` has CommonJS.
// Node.js can require an ES module, but Jest by default cannot, and TypeScript refuses to with `module` set to `node16`.

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { posix } from "node:path";

/** A file that is up to date stays untouched, because running tests may be reading it. */
function write(file, text) {
  if (!existsSync(file) || readFileSync(file, "utf8") !== text) writeFileSync(file, text);
}

/** Joins a CommonJS file and those that it requires into one script. */
function bundle(entry) {
  // A set visits what is added during the loop.
  const files = new Set([entry]);
  const modules = [];
  for (const file of files) {
    const code = readFileSync(file, "utf8").replaceAll(/require\("(\.[^"]+)"\)/g, (_, relative) => {
      const required = posix.join(posix.dirname(file), relative);
      files.add(required);
      return `load("${required}")`;
    });
    modules.push(`"${file}"(exports) {\n${code}\n}`);
  }

  return `const modules = {${modules.join(",")}}, loaded = {};
    function load(file) {
      if (!loaded[file]) modules[file]((loaded[file] = {}));
      return loaded[file];
    }
    load("${entry}");`;
}

write("dist/cjs/package.json", '{ "type": "commonjs", "sideEffects": false }\n');

const source = JSON.stringify(bundle("dist/cjs/standby/thread.js"));
write("dist/standby/source.js", `export const THREAD_SOURCE = ${source};\n`);
write("dist/cjs/standby/source.js", `exports.THREAD_SOURCE = ${source};\n`);

const watchdog = JSON.stringify(bundle("dist/cjs/command/watchdog.js"));
write("dist/command/watchdog-source.js", `export const WATCHDOG_SOURCE = ${watchdog};\n`);

write("dist/own-file.js", "export const OWN_FILE = import.meta.url;\n");
write("dist/cjs/own-file.js", 'exports.OWN_FILE = typeof __filename === "string" ? __filename : undefined;\n');

// Both formats have the same declarations, or the compiler would take a class of one for another type in the other.
for (const entry of Object.values(JSON.parse(readFileSync("package.json", "utf8")).exports)) {
  if (!entry.import) continue;
  const target = posix.relative(posix.dirname(entry.import), entry.default);
  write(entry.import.replace(/js$/, "d.ts"), `export * from "${target.startsWith("..") ? "" : "./"}${target}";\n`);
}
