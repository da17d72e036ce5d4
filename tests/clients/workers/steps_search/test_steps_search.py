"""However a generated program is interrupted, it has the outcome of one uninterrupted run, or dies as documented.

`STEPS_SEEDS=7` or `STEPS_SEEDS=100..200` chooses the programs. A seed repeats a program, though not its timing.
`STEPS_POINTS=2` interrupts only that many points of each, and `STEPS_SHRINK_S` limits the time for shrinking a failure.
"""

import json
import os
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial

import pytest

from ..sites import seeds_in
from .generator import draw, reductions
from .model import Model
from .rules import Case, Violation, check
from .runner import KINDS, run

SHORT_SEEDS = range(2, 22)
LONG_SEEDS = range(1000, 3000)
EXHAUSTIVE_SEEDS = range(100, 200)
SEEDS_PER_TEST = 500
POINTS_MAX = int(os.environ.get("STEPS_POINTS", 1000))
SHRINK_S = int(os.environ.get("STEPS_SHRINK_S", 90))

type Runner = Callable[[list[Case]], None]


def samples():
    """Each point gets one interruption that its seed draws, or else all of them."""
    if chosen := seeds_in("STEPS_SEEDS"):
        return split(chosen, len(KINDS))
    long = pytest.mark.long
    return split(SHORT_SEEDS, 1) + split(EXHAUSTIVE_SEEDS, len(KINDS), long) + split(LONG_SEEDS, 1, long)


def split(seeds: range, kinds_per_point: int, *marks):
    parts = [seeds[first : first + SEEDS_PER_TEST] for first in range(0, len(seeds), SEEDS_PER_TEST)]
    return [pytest.param(it, kinds_per_point, marks=marks, id=f"{it.start}..{it.stop}") for it in parts]


@pytest.mark.timeout(3000)
@pytest.mark.parametrize(("seeds", "kinds_per_point"), samples())
def test_interruptions_change_no_outcome(style, tmp_path, seeds, kinds_per_point):
    cases = [case for seed in seeds for case in cases_of(seed, kinds_per_point)]
    runner = partial(run, style=style, directory=tmp_path)
    failures = find_failures(runner, cases)

    reached = Counter(it.kind for it in cases if it.events("reached"))
    ends = Counter(it.status["state_name"] for it in cases)
    failed = len({case.seed for case, _ in failures})
    print(f"{len(seeds)} programs, {failed} failed; jobs: {dict(ends)}, interruptions: {dict(reached)}")
    if excused := Counter(it.kind for it in cases if (it.lost_turns or it.expired_leases) and not check(it)):
        print(f"jobs that repeated a step or died because of further interruptions by chance: {dict(excused)}")
    if failures:
        pytest.fail(report(runner, failures), pytrace=False)

    if len(seeds) >= len(SHORT_SEEDS):
        assert reached.keys() == set(KINDS)
        assert any(it.has_refused_save for it in cases)
        assert ends["done"] > len(cases) / 2, "most programs must not end in a refusal"


def cases_of(seed: int, kinds_per_point: int) -> list[Case]:
    model = Model(program := draw(seed))
    rng = random.Random(seed)

    cases = [Case(seed, program, model)]
    for point in rng.sample(model.points, min(POINTS_MAX, len(model.points))):
        kinds = [kind for kind in KINDS if kind != "suspension" or point.may_pause]
        chosen = rng.sample(kinds, min(kinds_per_point, len(kinds)))
        cases += [Case(seed, program, model, kind, point.name) for kind in chosen]
    return cases


def variant_of(case: Case, program: dict) -> Case:
    return Case(case.seed, program, Model(program), case.kind, case.point)


def find_failures(runner: Runner, cases: list[Case]) -> list[tuple[Case, Violation]]:
    runner(cases)
    return [(case, violation) for case in cases if (violation := check(case))]


def report(runner: Runner, failures: list[tuple[Case, Violation]]) -> str:
    by_rule = defaultdict(list)
    for case, violation in failures:
        by_rule[violation.rule].append((case, violation))

    lines = []
    for rule, (case, violation) in shrink(runner, {rule: min(it, key=cost) for rule, it in by_rule.items()}).items():
        kinds = Counter(it.kind for it, _ in by_rule[rule])
        seeds = sorted({it.seed for it, _ in by_rule[rule]})
        lines += [
            f"{rule}: {dict(kinds)} in the seeds {seeds}",
            f"  STEPS_SEEDS={case.seed}, interruption: {case.kind} {case.point}",
            f"  shrunk program: {json.dumps(case.program)}",
            f"  {violation.text[:600]}",
            "  " + ", ".join(f"{it['event']} {it.get('key', '')}".strip() for it in case.lines[:80]),
        ]
    return "\n".join(lines)


def cost(failure: tuple[Case, Violation]) -> tuple[int, int]:
    """Prefers the interruptions that need no new worker, and then short programs."""
    case, _ = failure
    return ("none", *KINDS).index(case.kind), len(json.dumps(case.program))


def shrink(runner: Runner, smallest: dict[str, tuple[Case, Violation]]) -> dict[str, tuple[Case, Violation]]:
    """Reduces the example of each rule, for as long as it breaks that rule at the same point."""
    deadline = time.monotonic() + SHRINK_S
    open_rules = set(smallest)
    while open_rules and time.monotonic() < deadline:
        examples = [smallest[rule][0] for rule in open_rules]
        variants = [variant_of(case, program) for case in examples for program in reductions(case.program)]

        open_rules = set()
        for failure in find_failures(runner, [it for it in variants if has_its_point(it)]):
            if (rule := failure[1].rule) in smallest and cost(failure) < cost(smallest[rule]):
                smallest[rule] = failure
                open_rules.add(rule)
    return smallest


def has_its_point(case: Case) -> bool:
    return case.kind == "none" or any(point.name == case.point for point in case.model.points)
