"""Judges one job by the model of its program."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from ..scripts import shown
from .model import TWO_PAUSES, Model

MAX_ATTEMPTS = 4
"""As the programs declare it."""


@dataclass
class Case:
    """One job: a program with one interruption."""

    seed: int
    program: dict
    model: Model
    kind: str = "none"
    point: str = ""
    job: str = ""
    status: dict = field(default_factory=dict)
    lines: list[dict] = field(default_factory=list)
    """The records of the job, its children and its follow-ups, in their order."""
    output: list[dict] = field(default_factory=list)
    """The job's events, as the broker has them."""
    dead_worker: int | None = None
    """The worker that has lost the job without a chance to save."""
    has_refused_save: bool = False
    lost_turns: set[str] = field(default_factory=set)
    """The further runs that could not save, because an overloaded machine has cost them their lease or process."""
    expired_leases: int = 0

    def events(self, event: str) -> list[dict]:
        return [line for line in self.lines if line["event"] == event]


class Violation(NamedTuple):
    rule: str
    text: str


def check(case: Case) -> Violation | None:
    """Returns the first violation, since the later ones tend to follow from it."""
    rules = (_check_end, _check_path, _check_repeats, _check_effects, _check_output)
    return next((violation for rule in rules for violation in rule(case)), None)


def _check_end(case: Case) -> Iterator[Violation]:
    state, error = case.status["state_name"], (case.status.get("last_error") or "").partition("\n")[0]
    if state == "done":
        if (result := case.status.get("result", {}).get("outputs")) != case.model.result or result is None:
            yield Violation("acked with another result", f"{result} instead of {case.model.result or 'a death'}")
    elif state != "dead":
        yield Violation("never ends", f"it is {state}, after the error {error!r}")
    elif case.status["cause"] != "rejected":
        if error != "lease_expired" or case.expired_leases < MAX_ATTEMPTS:
            yield Violation("dead only after its last attempt", error)
    elif not any(re.search(pattern, error) for pattern in _refusals_of(case)):
        yield Violation("dead without the documented error", error)


def _refusals_of(case: Case) -> set[str]:
    """A sleep that the search adds to an orphaned branch can meet the program's next one."""
    is_beside_program = case.kind == "suspension" and case.point in case.model.orphaned_points
    return case.model.refusals | ({TWO_PAUSES} if is_beside_program else set())


def _check_path(case: Case) -> Iterator[Violation]:
    winners = {(call["key"], call["winner"]) for call in case.events("call") if "winner" in call}
    for key, count in Counter(key for key, _ in winners).items():
        if count > 1:
            yield Violation("a race has two winners", key)


def _check_repeats(case: Case) -> Iterator[Violation]:
    last_calls: dict[str, dict] = {}
    saved: set[str] = set()
    for line in case.lines:
        if line["event"] == "returned":
            saved.add(line["key"])
        elif line["event"] == "call":
            saved.update(line["past"])
            if (key := line["key"]) in saved:
                yield Violation("a step repeats after the function went past it", key)
            elif key in last_calls and not _may_repeat(case, last_calls[key], line):
                yield Violation("a step repeats although its worker lived", key)
            last_calls[key] = line


def _may_repeat(case: Case, call: dict, repeat: dict) -> bool:
    """Whether an interruption has ended the call's run, and has thereby kept the call from being saved.

    A failure also has the retry run a failed step whose error an earlier run has only kept for a resume.
    """
    if call["turn"] in case.lost_turns:
        return True
    # The function of a `cancel` or `send` calls the broker itself, so an outage can make it fail.
    if case.kind == "failure" or (case.kind == "outage" and call["key"].startswith(("cancel", "send"))):
        interrupted = {it["turn"] for it in case.events("reached")}
        raised = {it["key"] for it in case.events("raised") if it["turn"] == call["turn"]}
        turns = list(dict.fromkeys(it["turn"] for it in case.lines if "turn" in it))
        ended = turns[turns.index(call["turn"]) : turns.index(repeat["turn"])]
        return not interrupted.isdisjoint(ended if case.kind == "failure" else ended[:1]) and call["key"] in raised

    turns = [it["turn"] for it in case.events("enter") if it["worker"] == case.dead_worker]
    return call["turn"] in turns[-1:]


def _check_effects(case: Case) -> Iterator[Violation]:
    model, is_done = case.model, case.status["state_name"] == "done"
    calls = {it["key"] for it in case.events("call")}
    commits = {it["key"] for it in case.events("commit")}
    jobs = defaultdict(set)
    for line in case.events("child"):
        jobs[line["key"]].add(line["job"])

    for name, found, expected, optional in [
        ("steps", calls, model.calls, model.optional_calls),
        ("rows", commits, model.rows, model.optional_calls),
        ("jobs", set(jobs), model.children | (model.follow_ups if is_done else set()), set()),
    ]:
        if surplus := found - expected - optional:
            yield Violation(f"surplus {name}", str(sorted(surplus)))
        if is_done and (lost := expected - optional - found):
            yield Violation(f"lost {name}", str(sorted(lost)))

    if twice := [key for key, ids in jobs.items() if len(ids) > 1]:
        yield Violation("a job was stored twice", str(twice))


def _check_output(case: Case) -> Iterator[Violation]:
    """A call emits `[KEY, TURN, "begins"]` and `[KEY, TURN, "ends"]`. Only a dead job may show a part of that."""
    model, is_done = case.model, case.status["state_name"] == "done"
    keys = []
    for step, values in shown(case.output).items():
        key, turn, _ = values[0]
        whole = [[key, turn, "begins"], [key, turn, "ends"]]
        if values != (whole if is_done else whole[: len(values)]) or key in keys:
            yield Violation("the output is not that of one call", f"{step}: {values}")
        keys.append(key)

        returns = [index for index, it in enumerate(case.lines) if it["event"] == "returned" and it["key"] == key]
        calls = [
            it["turn"] for it in case.lines[: min(returns, default=0)] if it["event"] == "call" and it["key"] == key
        ]
        if calls and turn != calls[-1]:
            yield Violation("the output is not that of the saved call", f"{step}: {values}")

    if is_done and (surplus := set(keys) - model.speakers):
        yield Violation("surplus output", str(sorted(surplus)))
    returned = {it["key"] for it in case.events("returned")}
    if lost := (model.speakers & returned) - set(keys):
        yield Violation("lost output", str(sorted(lost)))
