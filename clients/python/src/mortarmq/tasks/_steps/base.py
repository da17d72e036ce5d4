"""The steps of one run of a function: their names, their refusals, and the errors that the function goes past."""

import asyncio
import functools
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..._dispatcher.protocol import PROGRESS, WAITING_FOR
from ..._handlers.checks import is_in_idempotent_call
from ...errors import Reject
from .._runner.execution import Suspension
from .._signals import CONTROLS, NAME_BYTES_MAX
from ..job import Job
from .branches import Origin
from .captures import Captures
from .cursors import Cursors
from .errors import explicit_causes
from .open_step import POLL_INTERVAL, AsyncStep, Ending, OpenStep, Round, inside_run
from .order import Order
from .reads import Reads
from .saved import MISSING, Values
from .skips import Skips
from .transactions import check_no_transaction

if TYPE_CHECKING:
    from ..task import Enqueuer

type Payload = dict[str, object]

_THREADS_MAX = 16
_EMIT_OUTSIDE_STEP = (
    "a job with steps can emit only inside the function of `step.run`, because every resume repeats the code outside; "
    "read `step.emit` in that function, or pass it as an argument of `step.run`"
)
_EMIT_WITH_CURSOR = (
    "cannot both emit and save a cursor, because a resume would discard its output before the cursor; "
    "use step.loop, or one step per page"
)
_SAVED_KINDS = {
    "run": ("value", "error", "canceled", "open"),
    "children": ("children", "error"),
    "sleep": ("sleep", "canceled"),
    "wait": ("wait", "canceled", "open"),
    "signal": ("signal", "canceled"),
}


@dataclass(slots=True)
class Unsaved:
    """A result that is saved only once the function goes past it. If it ends the attempt, a retry gets a new one."""

    name: str
    put: Callable[[], None]
    origin: Origin | None
    """`None` for a wait without an error, which any step goes past."""
    changes: int
    """Those of its steps when the function got it."""
    is_canceled: bool = False
    tentative: Tentative | None = None


@dataclass(slots=True)
class Tentative:
    """An error beside which only its siblings have gone on. They may know of it, so later runs get it too."""

    error: Exception
    put: Callable[[], None]
    withdraw: Callable[[], None]
    """Lets the retry run the step again."""
    is_put: bool


class Steps(ABC):
    """Any thread of the function may call the methods."""

    def __init__(self, values: Values, task_functions: Sequence[object]) -> None:
        self.values = values
        self._task_functions = task_functions
        self.order = Order()
        self.cursors = Cursors()
        self.open: set[OpenStep] = set()
        self.changes = 0
        """How often a step has begun or ended."""
        self.ends = 0
        self.is_finishing = False
        """Whether the function has ended, and its open steps are awaited."""
        self.refusal: Exception | None = None
        self.saved_errors: dict[int, tuple[str, Exception]] = {}
        """The errors that every later run gets too, by `id`, each with the name of its step."""
        self.longest_call = 0.0
        """The seconds that the slowest function of a step has taken."""
        self._has_steps = False
        self._has_emitted_outside = False
        self._unsaved: list[Unsaved] = []
        self._passed = 0
        self._flushed = 0
        """How many of the failures and running steps that the function has `_passed` are durable."""
        self._names: dict[str, bool] = {}
        """The names that this run has used, each with whether it belongs to `save`."""
        self.skips = Skips(values, self._names)
        self._lock = threading.RLock()

    @functools.cached_property
    def threads(self) -> ThreadPoolExecutor:
        # The jobs may fill the event loop's own executor.
        return ThreadPoolExecutor(_THREADS_MAX, "mortarmq")

    @functools.cached_property
    def captures(self) -> Captures:
        return Captures(self._task_functions)

    @functools.cached_property
    def reads(self) -> Reads:
        return Reads(self.captures)

    @property
    def has_unsaved_work(self) -> bool:
        """Whether a step would repeat if the run ended now. The heartbeat asks, and must not wait for the lock."""
        return bool(self.open) or any(it.tentative and not it.tentative.is_put for it in self._unsaved)

    def begin(self, step: OpenStep) -> None:
        check_name(step)
        name = step.name
        if step.outer and not step.is_cursor:
            raise Reject(f"the step {name!r} is inside the function of another, which a resume would skip")
        if is_in_idempotent_call.get():
            raise Reject(f"the step {name!r} is inside an idempotent function; call that function inside a step")

        with self._lock:
            if step.is_late and not step.outer:
                raise RuntimeError(f"the step {name!r} begins after the function of its task or loop has ended")
            if self.refusal and not step.outer:
                raise self.refusal
            if name in self._names and not step.is_hidden and not (step.is_cursor and self._names[name]):
                problem = f"this run uses the name {name!r} twice"
                raise Reject(f"{problem}; in a loop, add the index to the name, or use step.loop")

            self.note_step()
            self.check_lease()
            check_no_transaction(name)
            if name not in self._names:
                self._names[name] = step.is_cursor
                for it in step.rounds:
                    it.names.append(name)
            self.open.add(step)
            self.changes = step.number = self.changes + 1
            if not step.is_cursor and self.order.begin(step):
                self._passed += 1

    def end(self, step: OpenStep) -> None:
        with self._lock:
            self.open.discard(step)
            self.changes += 1
            self.ends += 1
            self.order.leave(step)

    def note_step(self) -> None:
        """Precedes every step and every use of a cursor."""
        with self._lock:
            self._has_steps = True
            if self._has_emitted_outside:
                raise Reject(_EMIT_OUTSIDE_STEP)

    def emit(self, step: OpenStep | None, text: bytes) -> None:
        """Takes `None` for the code outside steps."""
        with self._lock:
            if step is None:
                self._has_emitted_outside = True
                if self._has_steps:
                    refusal = Reject(_EMIT_OUTSIDE_STEP)
                    # The value may be that of any open step, which must not be saved without it.
                    for other in self.open:
                        other.refusal = refusal
                    raise refusal
            elif step.has_returned:
                return
            elif step.has_cursor:
                raise Reject(f"the step {step.name!r} {_EMIT_WITH_CURSOR}")
            else:
                step.has_output = True
            self.values.emit(step.name if step else None, text)

    def note_cursor(self, step: OpenStep) -> None:
        """Precedes a `save` in the function of this step."""
        with self._lock:
            step.has_cursor = True
            if step.has_output and not step.has_returned:
                raise Reject(f"the step {step.name!r} {_EMIT_WITH_CURSOR}")

    def end_function(self, step: OpenStep, *, has_failed: bool) -> None:
        with self._lock:
            step.has_returned = True
            if step.has_output:
                self.values.end_output(step.name, is_void=has_failed)
                step.has_output = not has_failed

    def forget(self, ended: Round) -> None:
        """Frees the names of a round, whose steps are about to be dropped."""
        with self._lock:
            self._unsaved = [it for it in self._unsaved if not it.name.startswith(ended.prefix)]
            self.saved_errors = {key: it for key, it in self.saved_errors.items() if not it[0].startswith(ended.prefix)}
            for name in ended.names:
                self._names.pop(name, None)
            self.order.forget(ended)
            for outer in ended.with_outer()[1:]:
                outer.names = [it for it in outer.names if not it.startswith(ended.prefix)]

    def refuse[E: Exception](self, refusal: E) -> E:
        """Ends the attempt even if the function catches the error, because a later run might not get it."""
        self.refusal = self.refusal or refusal
        if (outer := inside_run.get()) and outer.steps is self:
            outer.refusal = refusal
        return refusal

    def save_later(
        self,
        name: str,
        put: Callable[[], None],
        error: Exception | None,
        *,
        is_canceled: bool = False,
        tentative: Tentative | None = None,
    ) -> None:
        """Call it in the branch of the step, just before the function gets its result."""
        with self._lock:
            origin = Origin(error, (it.branch for it in self.open)) if error is not None or is_canceled else None
            self._unsaved.append(Unsaved(name, put, origin, self.changes, is_canceled, tentative))

    async def go_past(self, step: OpenStep) -> None:
        """Precedes each step. None may act on an error that a later run might not get."""
        if isinstance(step, AsyncStep) and (len(self.open) > 1 or (self._unsaved and not step.is_own)):
            # A step that was just canceled has yet to notice, and an error may be on its way out of the function.
            await step.let_others_act()
            if self.is_finishing and any(it.origin for it in self._unsaved):
                step.check_wanted()
        elif not step.is_own and any(it.origin and it.origin.is_in_ended_pool() for it in self._unsaved):
            # The thread that has waited for that pool may be about to raise the error.
            await step.let_others_begin()
        if suspension := self.suspension():
            raise suspension

        def is_passed(result: Unsaved) -> bool:
            is_later = result.tentative is not None and result.changes >= step.number
            return result.origin is None or (not is_later and result.origin.is_passed_here())

        self.put_unsaved(is_passed)
        await self.keep_unsaved(step)

    async def keep_unsaved(self, step: OpenStep) -> None:
        """Stores the errors that the function may act on. It also precedes a suspension, once no step is open."""
        with self._lock:
            for result in self._unsaved:
                if result.tentative and not result.tentative.is_put:
                    result.tentative.put()
                    result.tentative.is_put = True
                    self._passed += 1

        if self._flushed < (passed := self._passed):
            await step.offload(self.values.flush)
            self._flushed = max(self._flushed, passed)
            self.check_lease()

    def put_unsaved(self, is_passed: Callable[[Unsaved], bool]) -> None:
        with self._lock:
            unsaved, self._unsaved = self._unsaved, []
            for result in unsaved:
                if is_passed(result):
                    result.put()
                    self._passed += result.origin is not None
                else:
                    self._unsaved.append(result)

    def finish(self) -> None:
        """Waits for the steps that outlast the function. They would not be saved, and could overlap their retries."""
        self.is_finishing = True
        try:
            while self.open and not self._is_abandoned():
                time.sleep(POLL_INTERVAL)
        finally:
            self.is_finishing = False

    async def afinish(self) -> None:
        """As `finish`. If the job must stop, it cancels the steps, because they are in other asyncio tasks."""
        self.is_finishing = True
        try:
            while self.open and not self._is_abandoned():
                await asyncio.sleep(POLL_INTERVAL)
        finally:
            try:
                await self._cancel_open_steps()
            finally:
                self.is_finishing = False

    async def _cancel_open_steps(self) -> None:
        """Waits for them even if it is canceled. A job can see that it must stop before its cancellation arrives."""
        loop = asyncio.get_running_loop()
        steps = [it for it in self.open.copy() if isinstance(it, AsyncStep) and it.branch.get_loop() is loop]
        canceled = {it for it in steps if it.branch.cancel()}
        cancellation = None
        while not canceled.isdisjoint(self.open.copy()):
            try:
                await asyncio.sleep(POLL_INTERVAL)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation:
            raise cancellation

    def conclude(self, error: BaseException | None) -> None:
        """Follows `finish`, with the error that has left the function. Raises `Reject` if no retry could succeed."""
        refusal, self.refusal = self.refusal, None
        if error is not None:
            self._withdraw_errors({id(it) for it in explicit_causes(error)})
            # The steps of a middleware, or of the next `on_dead` handler, do not go past it.
            self._unsaved = []
        if refusal and refusal is not error:
            raise refusal

    def _withdraw_errors(self, leaving: set[int]) -> None:
        """Has the retry run the steps whose errors end the attempt. If none does, that error may stand for any."""
        failed = [it.tentative for it in self._unsaved if it.tentative]
        for tentative in [it for it in failed if id(it.error) in leaving] or failed:
            if tentative.is_put:
                tentative.withdraw()
                self.values.flushes_at_close = True

    def tagged(self, name: str, saved: Any, kind: str) -> Any:
        """Gives a plain value its tag, and checks that a step of this kind can have saved it."""
        if saved is MISSING:
            return MISSING
        if not (isinstance(saved, dict) and "$step" in saved):
            saved = {"$step": "value", "value": saved}

        if saved["$step"] not in _SAVED_KINDS.get(kind, (kind,)):
            problem = f"{name!r} was saved by another kind of step ({saved['$step']})"
            raise Reject(f"{problem}; give the new step a new name")
        return dict(saved)

    def put(self, name: str, record: dict[str, Any], *, advances: bool = False) -> None:
        self.values.put_record(name, record, advances=advances)

    def put_before_next_step(self, name: str, record: dict[str, Any]) -> None:
        """The record is durable before another step acts, and is also saved if the run ends first."""
        with self._lock:
            self.put(name, record)
            self._passed += 1
            self.values.flushes_at_close = True

    def check_lease(self) -> None:  # noqa: B027
        """Raises if the job was told to stop."""

    async def confirm_lease(self, step: OpenStep) -> None:  # noqa: B027
        """Precedes a step's function. If the lease may have ended, another run may have saved the step."""

    def check_no_follow_ups(self, name: str) -> None:  # noqa: B027
        """Precedes a save that lets a later run skip code outside steps."""

    async def release_if_stopping(self, step: OpenStep, *, at_once: bool = False) -> None:  # noqa: B027
        """Suspends the job if its worker is stopping, and unless `at_once` has little time left."""

    def suspension(self) -> Suspension | None:
        """A new exception for the suspension that a step has begun, if any."""
        return None

    def _is_abandoned(self) -> bool:
        """Whether the values of the open steps can no longer be saved."""
        return False

    @abstractmethod
    async def sleep(self, step: OpenStep, until_ms: int) -> None: ...

    @abstractmethod
    def start(
        self, name: str, task: Enqueuer[..., Any], payloads: Sequence[Payload], digest: str | None
    ) -> list[Job[Any]]:
        """Starts and saves children. It blocks."""

    @abstractmethod
    async def wait(self, step: OpenStep, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        """Returns the result or the error of each job."""

    @abstractmethod
    async def wait_for_signal(self, step: OpenStep, signal: str, timeout_ms: int | None) -> Ending:
        """Returns the signal's JSON value, or the error of the timeout."""


def signal_timeout(signal: str) -> TimeoutError:
    return TimeoutError(f"the signal {signal!r} has not arrived within the timeout")


def used_signal(step: OpenStep, signal: str) -> Reject:
    """Every round would otherwise get the same value, and the loop would never wait again."""
    problem = f"the wait {step.name!r} is for the signal {signal!r}, which an earlier round of a loop has used"
    return Reject(f"{problem}; give each signal its own name, such as message-7")


def check_name(step: OpenStep) -> None:
    if step.is_hidden:
        return

    name = step.own_name
    if name in (PROGRESS, WAITING_FOR) or name.startswith("$"):
        raise Reject(f"the name {name!r} is reserved, as are {PROGRESS}, {WAITING_FOR} and all that start with $")
    if not name or CONTROLS.search(name):
        raise Reject(f"{name!r} cannot name a step: it is empty or has a control character")
    if len(step.name.encode(errors="replace")) > NAME_BYTES_MAX:
        raise Reject(f"the name {step.name[:40]!r}... exceeds the limit of {NAME_BYTES_MAX} bytes")


def now_ms() -> int:
    return time.time_ns() // 1_000_000
