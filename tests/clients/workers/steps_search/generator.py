"""Draws programs as JSON, and reduces them. programs/generated.py describes their operations."""

import itertools
import os
import random
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from .model import InvalidProgram, Model

WEIGHTS = {
    "run": 5,
    "transaction": 1,
    "sleep": 2,
    "sleep_until": 1,
    "attempt": 5,
    "repeat": 1,
    "cursor": 2,
    "reused_name": 0.2,
    "loop": 3,
    "together": 5,
    "race": 1.5,
    "children": 3,
    "overdue_child": 0.7,
    "follow_up": 0.7,
    "output": 4,
    "signal": 2.5,
    "overdue_signal": 1,
}
"""The constructs. `STEPS_WITHOUT=loop,transaction` omits some, as for clients that lack them."""

_NESTING = {"attempt", "repeat", "cursor", "loop", "together"}
_PAUSING = {"sleep", "sleep_until", "children", "overdue_child", "signal", "overdue_signal"}
_DEPTH_MAX = 3
_POINTS = range(4, 25)
_FLAGS = ("fails", "writes", "emits", "rethrows", "settles", "cancels", "drifts", "in_transaction")

Op = dict


def draw(seed: int) -> Op:
    generator = _Generator(seed)
    while True:
        with suppress(InvalidProgram):
            if len(Model(program := generator.program()).points) in _POINTS:
                return program


def reductions(program: Op) -> Iterator[Op]:
    """The valid programs that are one change simpler. Names stay, so that a point keeps its meaning."""
    for reduced in _reduce_op(program):
        with suppress(InvalidProgram):
            Model(reduced)
            yield reduced


def _reduce_op(op: Op) -> Iterator[Op]:
    for field, value in op.items():
        if field in ("body", "handler"):
            yield from (op | {field: body} for body in _reduce_body(value))
        elif field == "branches":
            for index, branch in enumerate(value):
                yield from (op | {field: [*value[:index], body, *value[index + 1 :]]} for body in _reduce_body(branch))
        elif field in ("times", "count") and value > 1:
            yield op | {field: value - 1}
        elif field in _FLAGS:
            yield {name: it for name, it in op.items() if name != field}


def _reduce_body(body: list[Op]) -> Iterator[list[Op]]:
    for index, op in enumerate(body):
        parts = [part for part in [op.get("body"), op.get("handler"), *op.get("branches", [])] if part]
        for replacement in [[], *parts, *([it] for it in _reduce_op(op))]:
            yield [*body[:index], *replacement, *body[index + 1 :]]


@dataclass(frozen=True)
class _Context:
    depth: int = 0
    may_fail: bool = False
    """Whether an enclosing operation catches errors."""
    may_pause: bool = True
    """A job has one sleep or wait at a time, so only the first of concurrent branches has any."""
    is_concurrent: bool = False
    may_save: bool = True
    """A round of a loop cannot."""

    def inner(self, **changes: bool) -> _Context:
        return replace(self, depth=self.depth + 1, **changes)


class _Generator:
    """Each construct is a method, which returns its operations."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)
        self._numbers = itertools.count()
        omitted = os.environ.get("STEPS_WITHOUT", "").split(",")
        self._weights = {name: weight for name, weight in WEIGHTS.items() if name not in omitted}

    def program(self) -> Op:
        self._numbers = itertools.count()
        if self._chance(0.015):
            return {"in_transaction": True, "body": [self._op("run", writes=True), *self._body(_Context(), 1, 2)]}

        body = self._body(_Context(), 1, 4)
        return {"body": body + self._follow_up(_Context()) * self._chance(0.3)}

    def _body(self, context: _Context, least: int = 1, most: int = 2) -> list[Op]:
        weights = {
            name: weight
            for name, weight in self._weights.items()
            if (name not in _NESTING or context.depth < _DEPTH_MAX)
            and (name not in _PAUSING or context.may_pause)
            and (name not in ("cursor", "reused_name") or context.may_save)
            # Timing would decide whether it is pending at the save of another branch.
            and (name != "follow_up" or not context.is_concurrent)
        }
        names = self._rng.choices(list(weights), list(weights.values()), k=self._rng.randint(least, most))
        return [op for name in names for op in getattr(self, f"_{name}")(context)]

    def _op(self, do: str, **fields: object) -> Op:
        given = {name: value for name, value in fields.items() if value is not False}
        return {"do": do, "name": f"{do}{next(self._numbers)}", **given}

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _run(self, context: _Context) -> list[Op]:
        return [self._op("run", fails=context.may_fail and self._chance(0.5))]

    def _transaction(self, context: _Context) -> list[Op]:
        return [self._op("run", writes=True, fails=context.may_fail and self._chance(0.5))]

    def _output(self, context: _Context) -> list[Op]:
        return [self._op("run", emits=True, fails=context.may_fail and self._chance(0.5))]

    def _sleep(self, context: _Context) -> list[Op]:
        return [self._op("sleep")]

    def _sleep_until(self, context: _Context) -> list[Op]:
        return [self._op("sleep_until")]

    def _follow_up(self, context: _Context) -> list[Op]:
        return [self._op("follow_up")]

    def _attempt(self, context: _Context) -> list[Op]:
        body = self._body(context.inner(may_fail=True), 0, 2)
        if not body or self._chance(0.5):
            body.append(self._op("run", fails=True))

        rethrows = self._chance(0.3 if context.may_fail else 0.1)
        handler = [self._op("run")] * rethrows + self._body(context.inner(), 0, 2)
        return [self._op("try", body=body, handler=handler, rethrows=rethrows)]

    def _repeat(self, context: _Context) -> list[Op]:
        return [self._op("repeat", times=2, body=self._body(context.inner()))]

    def _cursor(self, context: _Context) -> list[Op]:
        return [self._op("cursor", times=self._rng.randint(2, 3), body=self._body(context.inner()))]

    def _reused_name(self, context: _Context) -> list[Op]:
        return [self._op("cursor", times=3, reuses=True, body=[self._op("run")])]

    def _loop(self, context: _Context) -> list[Op]:
        return [self._op("loop", times=self._rng.randint(2, 3), body=self._body(context.inner(may_save=False)))]

    def _together(self, context: _Context) -> list[Op]:
        if context.may_fail and self._chance(0.3):
            branches = [[self._op("run", fails=True)], [self._op("run")]]
            return [self._op("together", branches=self._rng.sample(branches, 2))]

        settles = self._chance(0.4)
        first = context.inner(may_fail=settles, is_concurrent=True)
        others = [replace(first, may_pause=False)] * self._rng.randint(1, 2)
        return [self._op("together", branches=[self._body(it) for it in [first, *others]], settles=settles)]

    def _race(self, context: _Context) -> list[Op]:
        racers = self._rng.sample(["fast", "slow", "sleep"] if context.may_pause else ["fast", "slow"], 2)
        emits = "output" in self._weights and self._chance(0.5)
        return [self._op("race", racers=racers, cancels=self._chance(0.5), emits=emits)]

    def _children(self, context: _Context) -> list[Op]:
        fails = context.may_fail and self._chance(0.5)
        if self._chance(0.4):
            start = self._op("start", fails=fails)
        else:
            start = self._op("map", count=self._rng.randint(0, 3), fails=fails, drifts=self._chance(0.15))

        wait = self._op("wait", of=start["name"], settles=self._chance(0.3))
        return [start, *self._body(context.inner(), 0, 1), *[wait] * self._chance(0.85)]

    def _overdue_child(self, context: _Context) -> list[Op]:
        """The wait times out, and then the child ends, so a run that read it again would get another error."""
        start = self._op("start", is_overdue=True)
        wait = self._op("wait", of=start["name"])
        attempt = self._op("try", body=[wait], handler=self._body(context.inner(), 0, 1))
        return [start, attempt, self._op("cancel", of=start["name"])]

    def _signal(self, context: _Context) -> list[Op]:
        """The job's own signal comes before its wait. That of a child comes at any time."""
        send = self._op("start", signals=True) if self._chance(0.6) else self._op("send")
        receive = self._op("receive", of=send["name"])
        return [send, *self._body(context.inner(), 0, 1), receive]

    def _overdue_signal(self, context: _Context) -> list[Op]:
        """The wait times out, and then the signal comes, so a run that looked again would take another path."""
        send = self._op("send")
        overdue = self._op("receive", of=send["name"], is_overdue=True)
        attempt = self._op("try", body=[overdue], handler=self._body(context.inner(), 0, 1))
        return [attempt, send, *[self._op("receive", of=send["name"])] * self._chance(0.5)]
