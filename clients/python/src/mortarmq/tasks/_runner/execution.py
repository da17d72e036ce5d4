"""One attempt inside its runner: how it is interrupted, and how it gives up its slot while it waits."""

import inspect
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Protocol

from ..._dispatcher.logs import JobLog, is_fatal
from ..._dispatcher.protocol import (
    Advanced,
    Interrupting,
    Report,
    Resuming,
    Returned,
    Settlement,
    Stepping,
    TaskInfo,
    Waiting,
    restart_attempts,
)
from ..._fork import ExitInChild
from ..._handlers.checks import check_not_postponed, find_mistake
from ..._tags import tag_headers
from ...client import Client
from ...errors import LeaseLostError
from ...message import Delivery, Publish, decode_delivery, handled
from .._follow_ups import FollowUps
from .._storage import Storage
from .programs import Programs

if TYPE_CHECKING:
    from .._steps.attempt import AttemptSteps
    from ..middleware import RunningJob

_INTERRUPT_DELAY = 0.5
"""A function that checks `lease_lost` has this time to stop in its own way, before it is interrupted by force."""
FOREVER_MS = 10 * 365 * 86_400_000
"""The delay of a wait without a timeout, which the broker ends."""


class JobInterrupted(BaseException):
    """Is raised in the thread of a job that must stop. Like `KeyboardInterrupt`, it passes `except Exception`."""


class Suspension(BaseException):
    """Ends the run of a job that sleeps or waits, or whose worker is stopping. It passes `except Exception`.

    Args:
        wake_at_ms: By the wall clock. `None` releases the job.
        until: The jobs whose end wakes it early.
        on_signal: Whether a signal wakes it early.
    """

    def __init__(self, wake_at_ms: int | None, until: tuple[str, ...] = (), on_signal: bool = False) -> None:
        super().__init__(wake_at_ms, until, on_signal)

    def settlement(self) -> Settlement:
        wake_at_ms, until, on_signal = self.args
        if wake_at_ms is None:
            return Settlement("release")
        delay_ms = max(wake_at_ms - time.time_ns() // 1_000_000, 1)
        return Settlement("postpone", delay_ms=delay_ms, until=until, on_signal=on_signal)


class GracePeriod(NamedTuple):
    ends_at: float
    """By the monotonic clock of the job's process."""
    length: float


@dataclass(slots=True)
class Host:
    """The parts of a runner that the steps of its jobs use."""

    client: Client
    storage: Storage
    closed: threading.Event
    """Is set once no job can be settled any more."""
    grace: GracePeriod | None = None
    """Is set once the worker is stopping."""
    skips_sleeps: bool = False
    """Whether a sleep is over when its job resumes, for `drain`."""


class Routine(Protocol):
    """The code that a runner runs for the messages of one topic."""

    info: TaskInfo
    group: str
    holds_key: bool
    """Whether no other job with the key of one of its jobs runs until that one has ended."""
    functions: Sequence[object]
    """The application's functions that it calls."""

    def call(self, execution: Execution) -> object: ...

    async def call_async(self, execution: Execution) -> object: ...

    def encode_result(self, result: object) -> object: ...


class Execution:
    """The dispatcher's thread calls `stop` and `resume`, and the job's own code calls the rest."""

    def __init__(self, number: int, routine: Routine, fields: dict[str, Any], host: Host, report: Report) -> None:
        self.number = number
        self.routine = routine
        self.fields = fields
        """Its message as the broker sent it."""
        self.message = decode_delivery(fields, routine.group)
        self.host = host
        self.arguments_error: str | None = None
        """Why the stored arguments of a dead job cannot be read."""
        self.follow_ups = FollowUps(host.client)
        self.steps: AttemptSteps | None = None
        """Is created at its first step."""
        self.running_job: RunningJob | None = None
        """Is created for its first middleware."""
        self.suspension: Suspension | None = None
        """Replaces its result and its follow-ups, but not an error."""
        self.rejection: BaseException | None = None
        """The `Reject` of an `on_dead` handler that has given up. The attempt still succeeds for the other handlers."""
        self.output_error: Exception | None = None
        """Why its last output was refused. It fails an attempt that would otherwise succeed."""
        self.function_context: Context | None = None
        """The context inside its middleware, if it has any. It has the parent for the span of its transaction."""
        self.cancel: Callable[[], object] | None = None
        """Cancels its asyncio task."""
        self.on_stored: Callable[[Settlement], None] | None = None
        """The function of a task that has `announce_end` sets this. It gets the settlement that the broker confirms."""
        self.log_conclusion: Callable[[bool], None] | None = None
        """Is set if the attempt is fatal, and takes whether the broker has stored the death."""
        self.was_stopped = False
        """Whether it was told to stop before its function had ended."""
        self.is_ahead = False
        """Whether it has waited in its runner for the slot of another job."""
        self.has_waited = False
        """Whether it has ever given up its slot."""
        self.has_ended = False
        """Whether its settlement is known."""
        self.thread_calls: set[Future[Any]] = set()
        """Its unfinished calls in the event loop's executor, as with `asyncio.to_thread`."""
        self.programs = Programs(number, report)
        self._report = report
        self._pid = os.getpid()
        self._has_returned = False
        self._thread: int | None = None
        """The thread that runs its blocking function right now."""
        self._stop_lock = threading.Lock()
        self._awaited: set[Future[Any]] = set()
        self._waits = 0
        self._slot: Future[None] | None = None
        # `stop` must not take this lock: its caller holds the dispatcher's, which a report takes inside this one.
        self._waits_lock = threading.Lock()
        self._is_in_step = False
        """As it was last reported, under `_waits_lock`."""

    @property
    def log(self) -> JobLog:
        return JobLog(self.fields)

    def call(self) -> object:
        """Calls a blocking routine, which `stop` can interrupt."""
        try:
            with ExitInChild():
                self._thread = threading.get_ident()
                self.message.check_lease()
                return self.routine.call(self)
        finally:
            try:
                self._record_return()
            finally:
                # The thread gets one exception at most. If the first call was too late to prevent it, it has hit.
                self._record_return()

    async def call_async(self) -> object:
        try:
            with ExitInChild():
                self.message.check_lease()
                return await self.routine.call_async(self)
        finally:
            try:
                # An asyncio task that outlives the function can begin a step while the middleware ends.
                if self.steps:
                    await self.steps.afinish()
            finally:
                self._record_return()

    def check_result(self, result: object) -> None:
        """Raises if the attempt has failed although its function has returned."""
        if self.was_stopped:
            self.message.check_lease()
        check_not_postponed(self.message)

        if mistake := find_mistake(result):
            if inspect.iscoroutine(result):
                result.close()
            raise mistake
        if self.follow_ups.task and isinstance(result, Publish):
            raise TypeError("a job that has a follow-up cannot also return Publish, because one commit has one target")

    def log_failure(self, settlement: Settlement, cause: str, error: BaseException | None = None) -> None:
        """The record of a fatal attempt is written later, but still in the job's context."""
        self.log.failure(settlement, cause, error)
        if is_fatal(self.fields, settlement):
            log, context = self.log, copy_context()
            # A filter of the app may ask for `current_job`, which would hide a job that has ended.
            context.run(current_execution.set, None)
            unlogged = None if logged_error.get() is error else error
            self.log_conclusion = lambda is_dead: context.run(
                log.conclusion, is_dead, cause, unlogged if is_dead else error
            )

    def report_return(self) -> None:
        """Comes before anything slow that follows the function, which must not count toward its timeout."""
        self._report(Returned(self.number))

    def begin_step(self) -> None:
        """Keeps the dispatcher from stopping the job merely because its lease cannot be renewed."""
        with self._waits_lock:
            if not self._is_in_step:
                self._is_in_step = True
                self._report(Stepping(self.number, True))

    def report_end_of_steps(self) -> None:
        """Undoes `begin_step` once every step is saved. A report for each step would slow down a job with many."""
        if not self._is_in_step:
            return
        with self._waits_lock:
            if self.steps and not self.steps.has_unsaved_work:
                self._is_in_step = False
                self._report(Stepping(self.number, False))

    def advance(self) -> None:
        """Follows the save of a step that has succeeded, with which the broker has begun to count attempts again."""
        if self.message.attempt == 1:
            return

        self.message.attempt = 1
        restart_attempts(self.fields)
        if job := self.running_job:
            # The class is frozen only for the middleware that holds it.
            object.__setattr__(job, "attempt", 1)
            object.__setattr__(job, "is_last_attempt", False)
        self._report(Advanced(self.number))

    def stop(self, timeout: float | None) -> None:
        with self._stop_lock:
            if self._has_returned:
                return
            self.was_stopped = True
            self.message._exceeded_timeout = timeout
            self.message.lease_lost = True

        if self.cancel:
            self.cancel()
        if self.programs.are_started or not self.routine.info.is_async:
            timer = threading.Timer(_INTERRUPT_DELAY, self._interrupt)
            timer.daemon = True
            timer.start()
        for future in self._awaited.copy():
            future.cancel()

    def lose_lease(self) -> NoReturn:
        """Stops the job after the broker has refused its lease, which the dispatcher notices only at a renewal."""
        if not self.was_stopped and not self._has_returned:
            self.log.warning("was canceled or has lost its lease, and is stopped")
            self.stop(None)
        raise LeaseLostError(f"the lease of the job {self.fields['id']} is lost")

    def resume(self) -> None:
        if slot := self._slot:
            with suppress(InvalidStateError):
                slot.set_result(None)

    def is_running(self) -> bool:
        """It is not for a thread or task that outlives the function, or in a process that the function has forked."""
        return not self._has_returned and self._pid == os.getpid()

    @contextmanager
    def awaiting(self, future: Future[Any]) -> Iterator[None]:
        """Lets `stop` cancel the future, because no exception can reach a thread that waits for a lock."""
        self._awaited.add(future)
        try:
            if self.was_stopped:
                future.cancel()
            yield
        finally:
            self._awaited.discard(future)

    def begin_wait(self) -> None:
        """Gives up the slot. Several tasks or threads of one job may wait at once."""
        with self._waits_lock:
            self.has_waited = True
            self._waits += 1
            if self._waits == 1:
                self._report(Waiting(self.number))

    def request_slot(self) -> Future[None] | None:
        """Returns what to wait for before `end_wait`. If the job has other waits, their results may need the slot."""
        with self._waits_lock:
            if self._waits > 1 or not self.is_running():
                self._waits -= 1
                return None
            slot = self._slot = Future()
            self._report(Resuming(self.number))
            return slot

    def end_wait(self) -> None:
        """Follows a `request_slot` that has returned a future."""
        with self._waits_lock:
            self._waits -= 1
            if self._waits:
                self._report(Waiting(self.number))

    def _record_return(self) -> None:
        with self._stop_lock:
            self._has_returned = True

    def _interrupt(self) -> None:
        if not self.routine.info.is_async:
            self._interrupt_thread()
        # A thread that waits for a program continues only when that has ended.
        self.programs.kill()

    def _interrupt_thread(self) -> None:
        """The exception arrives between two bytecodes, so a call that blocks in C ends first."""
        if self._has_returned:
            return

        self._report(Interrupting())
        # Some builds of Python lack ctypes.
        with suppress(ImportError, AttributeError):
            import ctypes

            with self._stop_lock:
                if self._thread is not None and not self._has_returned:
                    thread = ctypes.c_ulong(self._thread)
                    ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(JobInterrupted))


current_execution: ContextVar[Execution | None] = ContextVar("mortarmq_execution", default=None)
inline_tags: ContextVar[Sequence[str]] = ContextVar("mortarmq_inline_tags", default=())
"""Those of the running child of a direct call."""
logged_error: ContextVar[BaseException | None] = ContextVar("mortarmq_logged_error", default=None)
"""The error of this attempt, if a framework logs its traceback when it announces the death."""


def current_programs() -> Programs | None:
    execution = current_execution.get()
    return execution.programs if execution and not execution.has_ended and execution._pid == os.getpid() else None


def current_job() -> Delivery:
    """The running job, with its `id`, `attempt` and `tags`. `lease_lost` and `check_lease()` say whether it must stop.

    In a task that was called directly, or a thread that has outlived its job, this is a stand-in: a first attempt
    whose `id` is `None`.
    """
    message, execution = handled.get(), current_execution.get()
    if execution and execution.message is message and execution.has_ended:
        # The thread may now work for another job. If it still works for a stopped one, it must learn of that.
        return Delivery(b"{}", lease_lost=execution.message.lease_lost)
    return message if isinstance(message, Delivery) else Delivery(b"{}", headers=tag_headers(inline_tags.get()))
