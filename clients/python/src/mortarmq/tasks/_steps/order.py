"""Hands the results of concurrent steps to the function one at a time, and in the same order in every run.

That order decides a race. A step that has overlapped another saves what had happened before its end, and a later run
holds its result until that has happened again. A step that has not ended saves the last one that has overtaken it, as
after a timer, and a later run holds its new result until that one has begun.

A later run may lack a step that a result waits for, because a cursor skips it or a deploy has removed it. The results
are therefore also numbered, and if all are stuck, the first is let go.
"""

import functools
import math
import secrets
import threading
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Hashable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict

from .saved import MISSING
from .threads import Threads

if TYPE_CHECKING:
    from .open_step import OpenStep, Round

_HOLD_MARGIN = 1.0
"""For how long an overdue result is held. Each miss halves it."""
_MISSES_MAX = 4
"""After this many misses, a result waits only for steps that have begun. A deploy can remove thousands."""
_STALL = 0.1
"""A waiting step looks more often than this, unless the process is stalled."""
_FAILED_MAX = 3
"""Failed steps are usually saved together, so each needs only its nearest predecessors."""
_REACTION_TIME = 0.001
"""Steps that begin or end within this time of each other form a burst, as under `gather`."""
_NO_REPLAY = "no replay"


class Position(TypedDict):
    after: list[str]
    """The last step that had ended with a value, and those that had failed since. An error may never be saved."""
    begun: str
    """The last step that had begun."""
    ms: int
    """The time from the run's first step to this one's end."""
    number: NotRequired[int]
    """Its place among the job's results. A step without a result has none."""
    is_late: NotRequired[bool]
    """Whether a timer had made the function stop waiting for it."""
    latest: NotRequired[str]
    """For a step without a result, the name of the value that may have a later position."""


class Order:
    """A step calls `begin`, then `replay` or `place`, then `take_turn`, and in any case `leave`."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()
        self._open: set[OpenStep] = set()
        self._burst: dict[OpenStep, None] = {}
        """The open steps that have begun in this burst, whose steps do not overtake each other."""
        self._ahead: dict[OpenStep, None] = {}
        """The open steps of earlier bursts that this run has not overtaken yet."""
        self._held: defaultdict[str, list[OpenStep]] = defaultdict(list)
        """The steps that an earlier run has overtaken, by the name of the step that has yet to do so again."""
        self._marked: defaultdict[str, set[OpenStep]] = defaultdict(set)
        """The steps that this run has saved as overtaken and that still have no result, by their prefix."""
        self._latest: dict[str, Position] = {}
        """The last step that has overtaken those in `_marked`, by their prefix."""
        self._changed_at = 0.0
        self._last_ended_in: object = None
        """The branch of the last step that has ended in this burst."""
        self._replaying: set[OpenStep] = set()
        """The open steps that are saved, or may be, and are not in the queue yet."""
        self._queue: dict[OpenStep, None] = {}
        self._has_ended: dict[str, bool] = {}
        """By the name of each step that has begun."""
        self._unordered: dict[str, tuple[OpenStep, dict[str, Any]]] = {}
        """The sleeps and starts that have ended without an overlap, by name, each with its record."""
        self._last_begun = ""
        self._begun: dict[str, str] = {}
        """The last step that has begun with each prefix, the latest last."""
        self._after: dict[str, list[str]] = {}
        """The `after` of the next result, by the prefix of those steps, the latest last."""
        self._next_number = 0
        self._follows_result = False
        """Whether other steps were open when the last result was handed over."""
        self.threads = Threads(self._open)
        self._holding: dict[OpenStep, float] = {}
        """The number of each result that waits for the steps of its position. A new result's is infinite."""
        self._misses = 0
        """How many results were let go, because they had waited in vain."""
        self._waited = 0.0
        """For how long overdue results have been held since one was let go."""
        self._looked_at = 0.0
        self._reads = 0
        """The reads of saved results that are in progress."""
        self._reading_since = 0
        self._reading_ms = 0
        """For how long there have been any, before `_reading_since`."""
        self._waiters: defaultdict[Hashable, list[OpenStep]] = defaultdict(list)
        self._lock = threading.RLock()

    @property
    def elapsed_ms(self) -> int:
        return round((time.monotonic() - self._started_at) * 1000)

    @property
    def _is_obsolete(self) -> bool:
        return self._misses >= _MISSES_MAX

    def begin(self, step: OpenStep) -> bool:
        """Returns whether it has put something that must be durable before the step acts."""
        with self._lock:
            if not self._last_begun:
                self._started_at = time.monotonic()
            has_put = self._overtake(step)
            step.has_begun_beside_others = bool(self._open)
            if self._open:
                has_put |= self._put_unordered()
            else:
                self._after.pop(step.prefix, None)
                self._follows_result = False
            self._open.add(step)
            self.threads.add(step.branch)
            self._burst[step] = None
            for name in list(self._held) if self._is_obsolete else [step.name]:
                self._ahead |= {it: None for it in self._held.pop(name, ()) if it.open_record}
            self._replaying.add(step)
            self._has_ended[step.name] = False
            self._last_begun = step.name
            _set_latest(self._begun, step.prefix, step.name)
            self._wake(("begun", step.name))

            # The function has gone on during the save of this result, as after a timer, and must do so in each run.
            if (first := next(iter(self._queue), None)) and first.record is not None:
                first.position = self._position(first, first.position["after"] if first.position else [])
                first.put()
            self._changed_at = time.monotonic()
            return has_put

    async def await_result(self, step: OpenStep, record: dict[str, Any], earlier: Position | None) -> None:
        """Notes that a step has no result yet. It is saved as `record` if another overtakes it.

        Args:
            earlier: Where an earlier run has overtaken it.
        """
        if earlier and "latest" in earlier:
            earlier = earlier.copy()
            earlier = _later_of(earlier, await step.read(earlier.pop("latest")))

        with self._lock:
            step.open_record = record
            was_overtaken, step.overtaken = step.overtaken, earlier or step.overtaken
            if earlier and self._is_held(step):
                self._burst.pop(step, None)
                self._ahead.pop(step, None)
                self._held[earlier["begun"]].append(step)
            elif was_overtaken:
                step.overtaken = was_overtaken
                self._mark_overtaken(step)

    def give_up_result(self, step: OpenStep) -> None:
        """Follows an end that may never be saved. A later run must not hold the step for those that begin after it."""
        with self._lock:
            if step.overtaken and step in self._marked[step.prefix]:
                step.put_open(_later_of(step.overtaken, self._latest.get(step.prefix, MISSING)))
            self._stop_awaiting(step)

    def keep_unordered(self, step: OpenStep, record: dict[str, Any]) -> None:
        """Follows the result of a sleep or start that has saved no order."""
        with self._lock:
            self._unordered[step.name] = (step, record)
            if len(self._open) > 1:
                self._put_unordered()

    @asynccontextmanager
    async def in_rounds(self, loop: OpenStep, earlier: Position | None) -> AsyncIterator[None]:
        """A loop is not open during its rounds, but it can be overtaken like any step without a result."""
        with self._lock:
            self._burst[loop] = None
        try:
            await self.await_result(loop, {"$step": "open"}, earlier)
            yield
        finally:
            with self._lock:
                self._stop_awaiting(loop)

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Surrounds a read of a saved result. A store may take long, and no other result is overdue for that reason."""
        with self._lock:
            if not self._reads:
                self._reading_since = self.elapsed_ms
            self._reads += 1
        try:
            yield
        finally:
            with self._lock:
                self._reads -= 1
                if not self._reads:
                    self._reading_ms += self.elapsed_ms - self._reading_since

    async def hold_new_result(self, step: OpenStep) -> None:
        """Returns when all that came before it in an earlier run has happened again."""
        await self._hold_overtaken(step)
        await self._wait(step, lambda: _NO_REPLAY if self._replaying else None)

    def end_loop(self, step: OpenStep) -> None:
        """Queues the value of a loop. A later run skips the rounds, so only its position shows what has come first."""
        with self._lock:
            for other in self._open:
                other.has_begun_beside_others = True
            self._open.add(step)
            position = self._position(step, self._after.get(step.prefix, []))
            if len(self._open) > 1 or position["after"] or position["begun"] != step.name:
                step.position = position
            self._enqueue(step, has_failed=False)

    def has_overlapped(self, step: OpenStep) -> bool:
        return step.has_begun_beside_others or self._last_begun != step.name

    def stop_replaying(self, step: OpenStep) -> None:
        with self._lock:
            self._replaying.discard(step)
            if not self._replaying:
                self._wake(_NO_REPLAY)

    async def replay(self, step: OpenStep, position: Position | None, saved: set[str]) -> None:
        """Queues a saved result. `saved` has the names in its `after` that are saved."""
        step.position = position
        if position:

            def find_obstacle() -> Hashable:
                step.check_wanted()
                if self._is_let_go(step, position):
                    return None
                if position["begun"] not in self._has_ended and not self._is_obsolete:
                    return ("begun", position["begun"])
                return next((("ended", it) for it in saved if not self._has_ended.get(it, self._is_obsolete)), None)

            if self._is_obsolete and not step.is_own:
                await step.let_others_begin()
            await self._hold(step, position.get("number", -1), find_obstacle)

        with self._lock:
            self._enqueue(step, has_failed=False)
            self.stop_replaying(step)

    async def place(self, step: OpenStep, record: dict[str, Any] | None, *, has_failed: bool = False) -> None:
        """Queues a result that is new in this run, behind all saved ones. It puts the `record`, if there is one."""
        self.stop_replaying(step)
        await self.hold_new_result(step)
        self.put_now(step, record, has_failed=has_failed)

    def put_now(self, step: OpenStep, record: dict[str, Any] | None, *, has_failed: bool = False) -> None:
        """As `place`, without waiting for the results that come first."""
        with self._lock:
            if record is None:
                self.give_up_result(step)
            self._stop_awaiting(step)
            if step.overtaken and self._is_held(step):
                step.position = step.overtaken
            elif step.overtaken or self.has_overlapped(step):
                step.position = self._position(step, self._ended_before(step))
            step.record = record
            if record is not None:
                step.put()
            self._enqueue(step, has_failed=has_failed)

    async def take_turn(self, step: OpenStep) -> None:
        """Returns when the function has got the earlier results, and has had time to act on the last one."""
        await self._wait(step, lambda: None if next(iter(self._queue)) is step else step)
        if self._follows_result or self.threads.has_others():
            await step.let_others_act()
        if step.deadline <= step.now():
            await self._mark_late(step)
        self._follows_result = len(self._open) > 1

    async def _mark_late(self, step: OpenStep) -> None:
        """Its replay would be in time, although no step may have begun that shows the difference."""
        await step.outlast(step.deadline, 0)
        with self._lock:
            step.position = {**(step.position or self._position(step, [])), "ms": self.elapsed_ms, "is_late": True}
            if step.record is None:
                return
            step.put()
        await step.offload(step.steps.values.flush)

    def leave(self, step: OpenStep) -> None:
        with self._lock:
            if step not in self._open:
                return
            self._open.remove(step)
            self._stop_awaiting(step)
            self._note_change()
            self._last_ended_in = step.branch
            self._queue.pop(step, None)
            self._has_ended[step.name] = True
            self.stop_replaying(step)
            self._wake(("ended", step.name))
            self._wake(next(iter(self._queue), None))

    def forget(self, ended: Round) -> None:
        with self._lock:
            self._begun.pop(ended.prefix, None)
            self._after.pop(ended.prefix, None)
            for name in ended.names:
                self._has_ended.pop(name, None)
                self._unordered.pop(name, None)

    def _put_unordered(self) -> bool:
        """Their values do not show that they have ended, so a later run would queue them behind every saved result."""
        unordered, self._unordered = self._unordered, {}
        for step, record in unordered.values():
            step.record, step.position = record, {"after": [], "begun": step.name, "ms": 0}
            step.put()
        return bool(unordered)

    def _stop_awaiting(self, step: OpenStep) -> None:
        step.open_record = None
        self._burst.pop(step, None)
        self._ahead.pop(step, None)
        self._marked[step.prefix].discard(step)

    def _note_change(self) -> None:
        before, self._changed_at = self._changed_at, time.monotonic()
        if self._changed_at - before >= _REACTION_TIME:
            self._ahead |= self._burst
            self._burst.clear()
            self._last_ended_in = None

    def _overtake(self, step: OpenStep) -> bool:
        """Any step may be caused by a timer, unless it follows the end of another in the same branch."""
        self._note_change()
        if step.branch is self._last_ended_in:
            return False

        # The steps of a round do not begin again once it has ended, so they overtake only each other.
        position: Position = {"after": [], "begun": step.name, "ms": self.elapsed_ms}
        for other in [it for it in self._ahead if it.prefix.startswith(step.prefix)]:
            del self._ahead[other]
            other.overtaken = position
            self._mark_overtaken(other)

        prefixes = [prefix for prefix, marked in self._marked.items() if marked and prefix.startswith(step.prefix)]
        for prefix in prefixes:
            self._latest[prefix] = position
            step.steps.values.put(prefix + self._latest_name, position)
        return bool(prefixes)

    def _mark_overtaken(self, step: OpenStep) -> None:
        """Saving each open step again at every overtake would make a large pool expensive, so they share one value."""
        if step.open_record and step.overtaken:
            step.put_open({**step.overtaken, "latest": step.prefix + self._latest_name})
            self._marked[step.prefix].add(step)

    @functools.cached_property
    def _latest_name(self) -> str:
        """Differs in each run, because a run that is still catching up must not replace the value of an earlier one."""
        return f"${secrets.token_hex(16)}.order"

    def _is_held(self, step: OpenStep) -> bool:
        """Whether the step that has overtaken it in an earlier run has yet to begin."""
        return step.overtaken is not None and not self._is_obsolete and step.overtaken["begun"] not in self._has_ended

    async def _hold_overtaken(self, step: OpenStep) -> None:
        if not (position := step.overtaken):
            return

        def find_obstacle() -> Hashable:
            step.steps.check_lease()
            if self._is_let_go(step, position):
                step.overtaken = None
            # The result must be saved even if the run is over.
            is_over = step.is_late or step.steps.suspension()
            return ("begun", position["begun"]) if self._is_held(step) and not is_over else None

        await self._hold(step, math.inf, find_obstacle)

    async def _hold(self, step: OpenStep, number: float, find_obstacle: Callable[[], Hashable]) -> None:
        with self._lock:
            self._holding[step] = number
        try:
            await self._wait(step, find_obstacle)
        finally:
            with self._lock:
                self._holding.pop(step, None)
                self._waited = 0.0

    def _is_let_go(self, step: OpenStep, position: Position) -> bool:
        """Gives up on steps that the function does not begin. Neither a stall nor a long replay is a sign of that."""
        is_overdue = self._is_obsolete or self.elapsed_ms - self._reading_ms > position["ms"]
        if step in self._holding and is_overdue and not self._reads:
            before, self._looked_at = self._looked_at, time.monotonic()
            self._waited += min(self._looked_at - before, _STALL)

        if self._holding and self._waited > _HOLD_MARGIN / 2 ** min(self._misses, _MISSES_MAX - 1):
            first = min(self._holding, key=self._holding.__getitem__)
            del self._holding[first]
            first.wake()
            self._misses += 1
            self._waited = 0.0
        return step not in self._holding

    def _position(self, step: OpenStep, after: list[str]) -> Position:
        """The steps of a round do not begin again once it has ended, so no step outside it waits for that."""
        begun = next(name for prefix, name in reversed(self._begun.items()) if step.prefix.startswith(prefix))
        number = step.position.get("number", self._next_number) if step.position else self._next_number
        return {"after": after, "begun": begun, "ms": self.elapsed_ms, "number": number}

    def _ended_before(self, step: OpenStep) -> list[str]:
        """The latest results may be dropped with their round, so this includes those that last as long as the step."""
        prefixes = dict.fromkeys(["", *(it.prefix for it in step.rounds), next(reversed(self._after), "")])
        return [name for prefix in prefixes for name in self._after.get(prefix, ())]

    def _enqueue(self, step: OpenStep, *, has_failed: bool) -> None:
        self._queue[step] = None
        if step.position:
            self._next_number = max(self._next_number, step.position.get("number", -1) + 1)

        after = self._after.get(step.prefix, []) if has_failed else []
        _set_latest(self._after, step.prefix, [*after[:1], *[*after[1:], step.name][-_FAILED_MAX:]])

    async def _wait(self, step: OpenStep, find_obstacle: Callable[[], Hashable]) -> None:
        """Each obstacle wakes only its own waiters, because a job may have thousands of open steps."""
        while True:
            with self._lock:
                if (obstacle := find_obstacle()) is None:
                    return
                if step not in self._waiters[obstacle]:
                    self._waiters[obstacle].append(step)
            await step.doze()

    def _wake(self, obstacle: Hashable) -> None:
        for step in self._waiters.pop(obstacle, ()):
            step.wake()


def _set_latest[T](by_prefix: dict[str, T], prefix: str, value: T) -> None:
    by_prefix.pop(prefix, None)
    by_prefix[prefix] = value


def _later_of(position: Position, other: Position | MISSING) -> Position:
    """Both are of one run."""
    return position if other is MISSING or other["ms"] < position["ms"] else other
