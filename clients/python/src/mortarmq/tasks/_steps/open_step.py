"""One step, from its call until the function has its result.

Each kind of step is one coroutine, which uses these methods. Those of a blocking step never suspend it.
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, Self, cast

from ...errors import Reject
from ...message import check_str
from .._runner.execution import Suspension
from .._storage import NoStoreError
from .branches import Branch, current_branch, own_branch, take_loop_turns, waiters_of, waiting_chain
from .order import Position
from .saved import MISSING
from .stored import has_packed
from .timers import first_deadline, seconds_to_timeout

if TYPE_CHECKING:
    from ..job import Job
    from .base import Steps


POLL_INTERVAL = 0.005
_DOZE = 0.05
_THREAD_START = 0.025
_LATE_MARGIN = 1.0
_SIGNAL_RESULTS = ("value", "timed_out")

inside_run: ContextVar[OpenStep | None] = ContextVar("mortarmq_inside_run", default=None)
"""The step whose function is running."""


@dataclass(slots=True)
class Round:
    """One call of the function of a loop."""

    steps: Steps
    prefix: str
    """Precedes the names of its steps."""
    outer: Round | None
    names: list[str] = field(default_factory=list)
    """The names that it has used, also in its own loops."""
    children: dict[Job[Any], None] = field(default_factory=dict)
    """The jobs that it has started, and has not seen end."""
    branch: Branch = field(default_factory=current_branch)
    is_over: bool = False

    def with_outer(self) -> list[Round]:
        return [self, *self.outer.with_outer()] if self.outer else [self]


current_round: ContextVar[Round | None] = ContextVar("mortarmq_round", default=None)


class Ending(NamedTuple):
    """The result of a step. Its error is not raised through a coroutine, which would replace a `StopIteration`."""

    value: Any = None
    error: Exception | None = None

    def unwrap(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.value


class OpenStep:
    """Surrounds a blocking step. Any `Reject` that leaves it is a refusal, which the function cannot catch for good."""

    def __init__(self, steps: Steps, name: str, *, is_hidden: bool = False) -> None:
        check_str("the name of a step", name)
        self.steps = steps
        self.round = this_round if (this_round := current_round.get()) and this_round.steps is steps else None
        self.rounds = self.round.with_outer() if self.round else []
        self.prefix = self.round.prefix if self.round else ""
        self.own_name = name
        self.name = self.prefix + name
        """The name under which it is saved."""
        self.record_name = self.name
        """The name of its `record` and `open_record`. The broker saves a start, so there it is a further one."""
        self.number = 0
        """The `changes` of its steps once it has begun."""
        self.is_hidden = is_hidden
        """Whether it is a part of a loop, whose name needs no check."""
        self.is_cursor = False
        """Whether it belongs to `save`, and so can be repeated."""
        self.branch = current_branch()
        self.is_own = self.branch is own_branch.get()
        """Whether the task's function has called it in its own branch."""
        self.outer = outer if (outer := inside_run.get()) and outer.steps is steps else None
        """The step whose function has called this one."""
        self.has_begun_beside_others = False
        self.deadline = math.inf
        """When a timer makes another branch stop waiting for its new result, by `now`."""
        self.position: Position | None = None
        self.record: dict[str, Any] | None = None
        """Its result in the saved form, once this run has put it."""
        self.overtaken: Position | None = None
        """The last step that has begun ahead of its result, in any run."""
        self.open_record: dict[str, Any] | None = None
        """Its saved form for as long as it has no result."""
        self.refusal: Exception | None = None
        """A refusal inside its function."""
        self.has_output = False
        """Whether it has emitted a value that no reset has followed."""
        self.has_returned = False
        """Whether its function has ended, so that a thread which it has left behind can no longer emit for it."""
        self.has_cursor = False
        """Whether its function has called `save`."""
        self._signal: threading.Event | asyncio.Event | None = None

    @property
    def is_late(self) -> bool:
        """Whether the function that it belongs to has ended."""
        return self.steps.is_finishing or any(it.is_over for it in self.rounds)

    async def __aenter__(self) -> Self:
        try:
            self.steps.begin(self)
            if self.outer is None:
                await self.steps.go_past(self)
        except BaseException as error:
            await self.__aexit__(type(error), error, None)
            raise
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, Reject | NoStoreError):
            self.steps.refuse(error)
        self.steps.end(self)

        if kind is Suspension and isinstance(self.branch, asyncio.Task) and not self.is_own:
            _silence_suspension(self.branch)
        if kind is Suspension and self.steps.suspension():
            # A suspension would cancel the steps that are gathered with this one.
            while self.steps.open:
                await self.sleep(POLL_INTERVAL)
            await self.steps.keep_unsaved(self)

    async def find(
        self, kind: str, *, is_last: bool = True, code: object = None, open_record: dict[str, Any] | None = None
    ) -> Any:
        """Returns the tagged form of what an earlier run has saved, or `MISSING`.

        Args:
            is_last: Whether no earlier run can have gone further without saving it.
            code: Identifies its function.
            open_record: Its saved form while it has no result, if that says more than that it is open.
        """
        saved = self.steps.tagged(self.name, await self.read(self.name), kind)
        earlier = None
        if saved is not MISSING and self._has_no_result(saved):
            earlier = saved.get("overtaken")
            saved = MISSING

        if kind not in ("value", "sleep") and not self.round:
            self.steps.skips.begin(self, code or kind, is_new=saved is MISSING)
        if saved is MISSING:
            if kind in ("run", "wait", "signal"):
                await self.steps.order.await_result(self, open_record or {"$step": "open"}, earlier)
            if is_last:
                self.steps.values.catch_up()
            self.steps.order.stop_replaying(self)
        else:
            self.steps.values.reach(self.name, is_replayed=not self.is_cursor)
        return saved if self.is_cursor else await self.unpack(saved)

    async def unpack(self, saved: Any) -> Any:
        """Reads the parts of a tagged record that are in the store."""
        if saved is MISSING or not has_packed(saved):
            return saved
        with self.steps.order.reading():
            return await self.offload(self.steps.values.stored.unpack, saved)

    async def read(self, name: str) -> Any:
        values = self.steps.values
        return values.get(name) if values.is_known(name) else await self.offload(values.get, name)

    def _has_no_result(self, saved: Any) -> bool:
        kind = saved.get("$step") if isinstance(saved, dict) else None
        return saved is MISSING or kind == "open" or (kind == "signal" and saved.keys().isdisjoint(_SIGNAL_RESULTS))

    async def replay(self, saved: dict[str, Any]) -> None:
        """Returns when it is the turn of a saved result."""
        position: Position | None = saved.get("order")
        after = position["after"] if position else []
        earlier = {it for it in after if not self._has_no_result(await self.read(it))}
        if position and len(earlier) < len(set(after)):
            # The others run again, and end after this step. A later run must not let each wait for the other.
            position["after"] = [it for it in after if it in earlier]
            self.steps.put(self.record_name, saved)
        if position and position.get("is_late"):
            await self.outlast(await self.find_deadline(), position["ms"])
        await self.steps.order.replay(self, position, earlier)
        await self.steps.order.take_turn(self)

    async def place(self, record: dict[str, Any]) -> None:
        """Returns when it is the turn of a result that is saved without an order. It adds one if that matters."""
        order = self.steps.order
        await order.place(self, record if self.overtaken or order.has_overlapped(self) else None)
        if self.record:
            await self.offload(self.steps.values.flush)
        await order.take_turn(self)
        if not self.record:
            order.keep_unordered(self, record)

    def put(self) -> None:
        assert self.record is not None
        self.steps.put(self.record_name, self.ordered(self.record), advances=self.record["$step"] == "value")

    def put_open(self, overtaken: Position) -> None:
        assert self.open_record is not None
        self.steps.put(self.record_name, {**self.open_record, "overtaken": overtaken})

    def ordered(self, record: dict[str, Any]) -> dict[str, Any]:
        return {**record, "order": self.position} if self.position else record

    def check_wanted(self) -> None:
        """Ends a step that only waits, if the run is over."""
        self.steps.check_lease()
        if suspension := self.steps.suspension():
            raise suspension
        if self.is_late:
            raise self._abandonment()

    def is_awaited_by_round(self) -> bool:
        """Whether the function of its round is sure to get its result. Outside a loop, that counts as given."""
        if self.round is None or self.branch is self.round.branch:
            return True
        return isinstance(self.branch, asyncio.Task) and any(
            it is self.round.branch and group is None for it, group in waiting_chain(self.branch)
        )

    def has_lost_race(self) -> bool:
        """Whether the function has stopped waiting for it since an earlier call, without canceling it."""
        return False

    async def seconds_to_timeout(self) -> float:
        """The time until a timer makes the function stop waiting for it. That of a thread cannot be seen."""
        return math.inf

    async def find_deadline(self) -> float:
        """When a timer makes another branch stop waiting for it, by `now`. It is infinite without one."""
        if self.is_own:
            return math.inf
        await self.let_others_act()
        return self.steps.order.threads.first_deadline()

    async def outlast(self, deadline: float, at_most_ms: int) -> None:
        """Returns when that timer has fired. A deploy may have made it longer, so the wait has a limit."""
        until = self.now() + at_most_ms / 1000 + _LATE_MARGIN
        while await self.find_deadline() <= deadline < math.inf and self.now() < until:
            if self.is_late or self.steps.suspension():
                return
            self.steps.check_lease()
            await self.doze()
        await self.let_others_act()

    def now(self) -> float:
        return time.monotonic()

    async def let_others_act(self) -> None:
        """Returns when the other branches have reached their next steps, or wait for something else."""
        await self.steps.order.threads.let_act(self)

    async def let_others_begin(self) -> None:
        """As `let_others_act`, but also for new threads, which give no sign before their first step."""
        await self.sleep(_THREAD_START)
        await self.let_others_act()

    async def offload[T](self, method: Callable[..., T], *arguments: object) -> T:
        """Calls a method that blocks."""
        return method(*arguments)

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Raises a cancellation only once the work has ended."""
        return await work

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def doze(self) -> None:
        """Returns at `wake`, or after a short time. The first call only prepares for that."""
        if signal := cast(threading.Event | None, self._signal):
            signal.wait(_DOZE)
            signal.clear()
        else:
            self._signal = threading.Event()

    def wake(self) -> None:
        if self._signal:
            self._signal.set()

    def _abandonment(self) -> BaseException:
        return Suspension(None)


class AsyncStep(OpenStep):
    branch: asyncio.Task[Any]
    _was_awaited = False

    def has_lost_race(self) -> bool:
        is_awaited = self.is_own or bool(waiters_of(self.branch))
        self._was_awaited |= is_awaited
        return self._was_awaited and not is_awaited

    async def seconds_to_timeout(self) -> float:
        return await asyncio.create_task(seconds_to_timeout(self.branch))

    async def find_deadline(self) -> float:
        return math.inf if self.is_own else first_deadline(self.branch)

    def now(self) -> float:
        return self.branch.get_loop().time()

    async def let_others_act(self) -> None:
        await super().let_others_act()
        await take_loop_turns()

    let_others_begin = let_others_act

    async def offload[T](self, method: Callable[..., T], *arguments: object) -> T:
        """No cancellation can stop the method halfway."""
        return await asyncio.wrap_future(self.steps.threads.submit(copy_context().run, method, *arguments))

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        task = asyncio.ensure_future(work)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # A second cancellation ends the work too.
            await asyncio.gather(task, return_exceptions=True)
            raise

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def doze(self) -> None:
        if signal := cast(asyncio.Event | None, self._signal):
            timer = self.branch.get_loop().call_later(_DOZE, signal.set)
            try:
                await signal.wait()
            finally:
                timer.cancel()
            signal.clear()
        else:
            self._signal = asyncio.Event()

    def wake(self) -> None:
        if self._signal is None:
            return
        if (loop := self.branch.get_loop()) is asyncio._get_running_loop():
            self._signal.set()
        else:
            # The loop may have been closed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(self._signal.set)

    def _abandonment(self) -> BaseException:
        return asyncio.CancelledError()


def _silence_suspension(task: asyncio.Task[Any]) -> None:
    """asyncio logs an exception that nothing has read, and the function need not read the tasks of a race."""

    def read(future: asyncio.Future[Any]) -> None:
        # Reading any other exception would hide it.
        if isinstance(getattr(future, "_exception", None), Suspension):
            future.exception()

    for future, _ in waiting_chain(task):
        future.add_done_callback(read)
