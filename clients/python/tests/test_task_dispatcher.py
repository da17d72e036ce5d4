"""The decisions of the dispatcher and the supervisor, by the table of cases that the TypeScript tests run too."""

from contextlib import ExitStack

import pytest

from simulation.table import read_cases
from simulation.world import World

START_TIME = 0.5
EXACT_TIME = 5
"""A case with a stride has exact timers for this long before each row."""


@pytest.mark.parametrize(("settings", "rows"), [pytest.param(*case, id=name) for name, *case in read_cases()])
def test_case(settings, rows):
    with pytest.MonkeyPatch.context() as patches, ExitStack() as resources:
        world = World(settings, patches.setattr, resources)
        clock = world.clock
        resources.callback(clock.close)
        clock.run(zero := clock.now + START_TIME)
        world.outputs.clear()

        for row in rows:
            assert clock.now <= zero + row.start, f"overlaps the previous row: {row.line}"
            clock.run(zero + row.start - EXACT_TIME, settings["stride"])
            # An output at the very time of the row belongs to the row.
            clock.run(zero + row.start - 0.001)
            assert world.outputs == [], f"before: {row.line}"

            clock.run(zero + row.start)
            for event in row.events:
                world.apply(event)
            clock.run(zero + row.end - 0.001)
            assert sorted(world.outputs) == sorted(row.expected), row.line
            world.outputs.clear()
