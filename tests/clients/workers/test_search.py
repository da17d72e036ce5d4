"""Searches for worker faults: a seed draws flags, jobs and events, and four rules judge what happened.

`WORKER_SEEDS=7` or `WORKER_SEEDS=100..200` chooses the seeds. A seed repeats the plan, though not its timing.
"""

from collections import Counter

import pytest

from .plan import draw
from .rules import check
from .search import Search
from .sites import seeds_in

SHORT_SEEDS = [1, 2]
LONG_SEEDS = range(100, 150)
STORIES_MAX = 6


def seeds():
    defaults = SHORT_SEEDS + [pytest.param(seed, marks=pytest.mark.long) for seed in LONG_SEEDS]
    return seeds_in("WORKER_SEEDS") or defaults


@pytest.mark.timeout(400)
@pytest.mark.parametrize("seed", seeds())
def test_rules_hold(site, proxy, seed):
    plan = draw(seed)
    print(f"WORKER_SEEDS={seed}", site.language, *plan.flags())

    history = Search(site, proxy, plan, seed).run()
    for fault in history.faults:
        print(f"{fault.kind} from {fault.start - history.start:.2f} to {fault.end - history.start:.2f}")
    print("leases:", dict(Counter(lease.outcome for fate in history.fates.values() for lease in fate.leases)))

    if violations := check(history):
        jobs = list(dict.fromkeys(job for violation in violations for job in violation.jobs))
        lines = [f"WORKER_SEEDS={seed} breaks the rules in {site.language}, with {' '.join(plan.flags())}:"]
        lines += [f"- {it.rule}: {it.text} {' '.join(it.jobs)}" for it in violations]
        pytest.fail("\n".join(lines + [history.story(job) for job in jobs[:STORIES_MAX]]), pytrace=False)
