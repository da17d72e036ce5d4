"""Evaluates a program as one run that nothing interrupts, not even its own sleeps and waits."""

from dataclasses import dataclass, replace
from typing import Any

NAME_TWICE = "uses the name .* twice|was saved for other values of the cursor"
OTHER_INPUTS = "saved for other inputs"
PENDING_FOLLOW_UPS = "while follow-ups are pending"
IN_TRANSACTION = "inside a transaction"
PASSED_ERROR = "went past the error of the step"
TWO_PAUSES = "at once"


class InvalidProgram(Exception):
    """The program has no single right outcome, or would never end."""


@dataclass(frozen=True)
class Point:
    """A place at which the interpreters can interrupt a job."""

    name: str
    may_pause: bool
    """Whether a sleep is allowed there."""


@dataclass
class _Failure(Exception):
    output: dict[str, str]
    is_passed: bool = False
    """Whether a step has begun since."""


@dataclass(frozen=True)
class _Scope:
    rounds: str = ""
    """The round of each enclosing loop. It makes an operation's name its key, which is unique in the job."""
    may_pause: bool = True


class Model:
    def __init__(self, program: dict) -> None:
        self.points: list[Point] = []
        self.calls: set[str] = set()
        """The keys of the steps whose function is called."""
        self.optional_calls: set[str] = set()
        """The keys of the steps that may never begin, because a concurrent one has ended first."""
        self.rows: set[str] = set()
        """The keys of the steps whose write is committed."""
        self.speakers: set[str] = set()
        """The keys of the steps that emit and succeed, if they are called."""
        self.children: set[str] = set()
        self.follow_ups: set[str] = set()
        self.refusals: set[str] = {IN_TRANSACTION} if program.get("in_transaction") else set()
        """Patterns of the documented errors of which this program may die."""
        self.orphaned_points: set[str] = set()
        """The points of the branches that go on after a sibling's error has ended their `together`."""
        self.result: list | None = None
        """None if the job must die."""
        self._started: dict[str, dict] = {}
        self._overdue: set[str] = set()
        self._signals: set[str] = set()

        try:
            self.result = self._perform(program["body"], _Scope())
        except _Failure as failure:
            if not failure.is_passed:
                raise InvalidProgram("every attempt fails") from None
            self.refusals.add(PASSED_ERROR)
        self._check_children_end()

    def _perform(self, body: list[dict], scope: _Scope) -> list:
        outputs = []
        for op in body:
            key = op["name"] + scope.rounds
            self.points.append(Point(f"before {key}", scope.may_pause))
            outputs.append(getattr(self, f"_{op['do']}")(op, key, scope))

        if body:
            self.points.append(Point(f"after {key}", scope.may_pause))
        return outputs

    def _call(self, key: str, calls: set[str]) -> None:
        self.points.append(Point(f"inside {key}", may_pause=False))
        calls.add(key)

    def _check_children_end(self) -> None:
        if self._overdue:
            raise InvalidProgram("a child stays delayed")

    def _run(self, op: dict, key: str, scope: _Scope) -> str:
        self._call(key, self.calls)
        if op.get("fails"):
            raise _Failure({"declined": key, "message": f"{key} was declined"})
        if op.get("writes"):
            self.rows.add(key)
        if op.get("emits"):
            self.speakers.add(key)
        return key

    def _sleep(self, op: dict, key: str, scope: _Scope) -> None:
        return None

    _sleep_until = _sleep

    def _follow_up(self, op: dict, key: str, scope: _Scope) -> None:
        self.follow_ups.add(key)

    def _try(self, op: dict, key: str, scope: _Scope) -> Any:
        try:
            return self._perform(op["body"], scope)
        except _Failure as failure:
            failure.is_passed |= any(it["do"] == "run" for it in op["handler"])
            outputs = self._perform(op["handler"], scope)
            if op.get("rethrows"):
                raise
            return [failure.output, outputs]

    def _repeat(self, op: dict, key: str, scope: _Scope) -> list:
        return [self._round(op, scope, number) for number in range(op["times"])]

    def _round(self, op: dict, scope: _Scope, number: int) -> list:
        outputs = self._perform(op["body"], replace(scope, rounds=f"{scope.rounds}.{number}"))
        if op["do"] != "repeat" and self.follow_ups:
            self.refusals.add(PENDING_FOLLOW_UPS)
        if op["do"] == "loop":
            self._check_children_end()
        return outputs

    _loop = _repeat

    def _cursor(self, op: dict, key: str, scope: _Scope) -> list:
        if op.get("reuses"):
            # A run that resumes in the last round uses each name once, as a right program would.
            if op["times"] < 3:
                raise InvalidProgram("no client can see that a name is used twice")
            self.refusals.add(NAME_TWICE)
        return self._repeat(op, key, scope)

    def _together(self, op: dict, key: str, scope: _Scope) -> list:
        outputs, failures = [], []
        for index, branch in enumerate(op["branches"]):
            try:
                outputs.append(self._perform(branch, replace(scope, may_pause=scope.may_pause and index == 0)))
            except _Failure as failure:
                outputs.append(failure.output)
                failures.append(failure)
        if op.get("settles") or not failures:
            return outputs

        if len(failures) > 1 or any([it["do"] for it in branch] != ["run"] for branch in op["branches"]):
            raise InvalidProgram("timing decides how far the other branches get")
        orphans = {step["name"] + scope.rounds for (step,) in op["branches"] if not step.get("fails")}
        self.optional_calls |= orphans
        self.orphaned_points |= {f"{side} {key}" for key in orphans for side in ("before", "after")}
        raise failures[0]

    def _race(self, op: dict, key: str, scope: _Scope) -> bool:
        for racer in op["racers"]:
            if racer == "sleep":
                self.refusals.add(TWO_PAUSES)
            else:
                self._call(f"{key}.{racer}", self.optional_calls)
                if op.get("emits"):
                    self.speakers.add(f"{key}.{racer}")
        self._call(f"{key}.then", self.calls)
        return True

    def _start(self, op: dict, key: str, scope: _Scope) -> None:
        self._started[key] = op
        if op.get("is_overdue"):
            self._overdue.add(key)
        else:
            self.children |= {f"{key}/{index}" for index in range(op.get("count", 1))}
        if op.get("drifts"):
            self.refusals.add(OTHER_INPUTS)
        if op.get("signals"):
            self._signals.add(key)

    _map = _start

    def _wait(self, op: dict, key: str, scope: _Scope) -> list:
        start = self._started.get(of := op["of"] + scope.rounds)
        if not start or (start.get("is_overdue") and of not in self._overdue):
            raise InvalidProgram("there is no child to wait for")

        keys = [f"{of}/{index}" for index in range(start.get("count", 1))]
        results: list = list(keys)
        if keys and (start.get("fails") or start.get("is_overdue")):
            results[0] = {"child": "dead"} if start.get("fails") else {"wait": "overdue"}
            if not op.get("settles"):
                raise _Failure(results[0])
        return [list(pair) for pair in zip(keys, results, strict=True)]

    def _cancel(self, op: dict, key: str, scope: _Scope) -> str:
        if (of := op["of"] + scope.rounds) not in self._overdue:
            raise InvalidProgram("there is no child to cancel")
        self._overdue.remove(of)
        return self._run(op, key, scope)

    def _send(self, op: dict, key: str, scope: _Scope) -> str:
        self._signals.add(key)
        return self._run(op, key, scope)

    def _receive(self, op: dict, key: str, scope: _Scope) -> str:
        is_sent = (of := op["of"] + scope.rounds) in self._signals
        if is_sent == bool(op.get("is_overdue")):
            raise InvalidProgram("the signal is in time" if is_sent else "no signal comes")
        if not is_sent:
            raise _Failure({"wait": "overdue"})
        return of
