"""Each rule of the search rejects a history that breaks it, and accepts the nearest one that does not."""

import json

import pytest

from .generator import draw
from .model import Model
from .rules import Case, check
from .test_steps_search import SHORT_SEEDS

DECLINED = {"do": "run", "name": "card", "fails": True}
RUN = {"body": [{"do": "run", "name": "a"}]}
CATCH = {"body": [{"do": "try", "name": "try", "body": [DECLINED], "handler": RUN["body"]}]}
RETHROW = {"body": [CATCH["body"][0] | {"rethrows": True}]}
WRITE = {"body": [{"do": "run", "name": "a", "writes": True}]}
EMIT = {"body": [{"do": "run", "name": "a", "emits": True}]}
RACE = {"body": [{"do": "race", "name": "r", "racers": ["fast", "slow"]}]}
CHILD = {"body": [{"do": "start", "name": "s"}]}

PASSED = "a step repeats after the function went past it"
LIVED = "a step repeats although its worker lived"
DEAD = {"state_name": "dead", "cause": "rejected", "last_error": "the job went past the error of the step 'card'"}
EXPIRED = DEAD | {"cause": "attempts", "last_error": "lease_expired"}


def rule_broken_by(program: dict, history: str, kind: str = "none", **status: object) -> str | None:
    """A record is `TURN EVENT KEY DETAIL`. Each turn has a worker of its own, and a kill or stall hits the first.

    With the kind `chance`, the first turn has lost its lease.
    """
    model = Model(program)
    case = Case(0, program, model, kind, dead_worker=1 if kind in ("kill", "stall") else None)
    case.lost_turns = {"1"} if kind == "chance" else set()
    case.expired_leases = status.pop("expired_leases", 0)
    case.output = status.pop("output", [])
    case.status = {"state_name": "done", "result": {"outputs": model.result}} | status

    for text in filter(None, history.split(", ")):
        turn, event, key, detail = [*text.split(), "", ""][:4]
        line = {"event": event, "turn": turn, "worker": int(turn), "key": key, "past": [detail], "job": detail}
        case.lines.append(line | ({"winner": detail} if key.endswith(".then") else {}))
    return (violation := check(case)) and violation.rule


@pytest.mark.parametrize(
    ("program", "kind", "history", "rule"),
    [
        (RUN, "kill", "1 enter, 1 call a, 2 call a", None),
        (RUN, "stop", "1 enter, 1 call a, 2 call a", LIVED),
        (RUN, "kill", "1 enter, 1 call a, 2 call a, 3 call a", LIVED),
        (RUN, "kill", "1 enter, 1 call a, 1 returned a, 2 call a", PASSED),
        (RUN, "stall", "1 enter, 2 call a, 2 returned a, 1 call a", PASSED),
        (RUN, "chance", "1 call a, 2 call a", None),
        (RUN, "chance", "1 call a, 2 call a, 3 call a", LIVED),
        (RUN, "chance", "1 call a, 1 returned a, 2 call a", PASSED),
        (RACE, "chance", "1 call r.then slow, 2 call r.then fast", "a race has two winners"),
        (RUN, "outage", "1 call a, 1 reached, 1 raised a, 2 call a", LIVED),
        (RUN, "failure", "1 call a, 1 reached, 1 raised a, 2 call a", None),
        (RUN, "failure", "1 call a, 1 raised a, 2 reached, 3 call a", None),
        (RUN, "failure", "1 call a, 1 raised a, 2 call a, 2 reached", LIVED),
        (RUN, "failure", "1 reached, 2 call a, 2 raised a, 3 call a", LIVED),
        (RUN, "failure", "1 call a, 2 reached, 3 call a", LIVED),
        (RUN, "outage", "1 call a, 1 reached, 2 call a", LIVED),
        (CATCH, "kill", "1 enter, 1 call card, 1 raised card, 2 call card, 2 call a card", None),
        (CATCH, "kill", "1 enter, 1 call card, 1 raised card, 1 call a card, 2 call card", PASSED),
        (RACE, "kill", "1 enter, 1 call r.then slow, 2 call r.then slow", None),
        (RACE, "kill", "1 enter, 1 call r.then slow, 2 call r.then fast", "a race has two winners"),
        (RUN, "none", "", "lost steps"),
        (RUN, "none", "1 call a, 1 call b", "surplus steps"),
        (WRITE, "none", "1 call a, 1 commit a", None),
        (WRITE, "none", "1 call a", "lost rows"),
        (CHILD, "kill", "1 child s/0 one, 2 child s/0 one", None),
        (CHILD, "kill", "1 child s/0 one, 2 child s/0 two", "a job was stored twice"),
        (CHILD, "kill", "", "lost jobs"),
    ],
)
def test_effects(program, kind, history, rule):
    assert rule_broken_by(program, history, kind) == rule


@pytest.mark.parametrize(
    ("program", "status", "rule"),
    [
        (CATCH, {}, None),
        (CATCH, {"result": {"outputs": [["card"]]}}, "acked with another result"),
        (CATCH, {"state_name": "delayed"}, "never ends"),
        (CATCH, DEAD, "dead without the documented error"),
        (RETHROW, DEAD, None),
        (RETHROW, DEAD | {"cause": "attempts"}, "dead only after its last attempt"),
        (CATCH, EXPIRED | {"expired_leases": 4}, None),
        (CATCH, EXPIRED | {"expired_leases": 3}, "dead only after its last attempt"),
        (RETHROW, {}, "acked with another result"),
    ],
)
def test_ends(program, status, rule):
    assert rule_broken_by(program, "1 call card, 1 call a card", **status) == rule


@pytest.mark.parametrize(
    ("kind", "point", "is_allowed"),
    [("suspension", "after a", True), ("suspension", "after card", False), ("kill", "after a", False)],
)
def test_only_a_sleep_in_an_orphaned_branch_can_meet_another(kind, point, is_allowed):
    together = {"do": "together", "name": "both", "branches": [RUN["body"], [DECLINED]]}
    program = {"body": [{"do": "try", "name": "try", "body": [together], "handler": []}]}
    case = Case(0, program, Model(program), kind, point, status=DEAD | {"last_error": "two sleeps or waits at once"})
    assert (check(case) is None) is is_allowed


@pytest.mark.parametrize(
    ("output", "rule"),
    [
        ("a 1 begins, reset, a 2 begins, a 2 ends", None),
        ("a 1 begins, a 2 begins, a 2 ends", "the output is not that of one call"),
        ("a 2 begins", "the output is not that of one call"),
        ("a 1 begins, a 1 ends", "the output is not that of the saved call"),
        ("a 2 begins, a 2 ends, reset", "lost output"),
        ("b 2 begins, b 2 ends", "surplus output"),
    ],
)
def test_output(output, rule):
    events = [
        {"type": it if it == "reset" else "output", "step": "a", "value": it.split()} for it in output.split(", ")
    ]
    assert rule_broken_by(EMIT, "1 enter, 1 call a, 2 call a, 2 returned a", "kill", output=events) == rule


def test_the_short_run_has_every_operation():
    table = json.dumps([draw(seed) for seed in SHORT_SEEDS])
    operations = (
        "run sleep sleep_until follow_up try repeat cursor loop together race start map wait cancel send receive"
    )
    flags = "fails writes rethrows settles cancels drifts reuses in_transaction is_overdue emits signals"
    assert [word for word in f"{operations} {flags}".split() if f'"{word}"' not in table] == []
