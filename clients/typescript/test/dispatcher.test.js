// The decisions of the dispatcher and the supervisor, by the table of cases that the Python tests run too.

import assert from "node:assert/strict";
import { test } from "node:test";

import { milliseconds, readCases } from "./simulation/table.js";
import { World } from "./simulation/world.js";

const START_MS = 500;
/** A case with a stride has exact timers for this long before each row. */
const EXACT_MS = 5000;

for (const { name, settings, rows } of readCases()) {
  test(name, async () => {
    using world = new World(settings);
    const { clock, outputs, log } = world;
    const zero = clock.now + START_MS;
    await clock.run(zero);
    outputs.length = 0;

    const expect = (expected, place) => {
      const actual = outputs.splice(0).sort();
      assert.deepEqual(actual, expected.toSorted(), [place, `got: ${actual.join(", ")}`, ...log].join("\n"));
    };
    for (const { line, startMs, endMs, events, expected } of rows) {
      assert(clock.now <= zero + startMs, `overlaps the previous row: ${line}`);
      await clock.run(zero + startMs - EXACT_MS, milliseconds(settings.stride));
      // An output at the very time of the row belongs to the row.
      await clock.run(zero + startMs - 1);
      expect([], `before: ${line}`);

      await clock.run(zero + startMs);
      for (const event of events) world.apply(event);
      await clock.run(zero + endMs - 1);
      expect(expected, line);
    }
  });
}
