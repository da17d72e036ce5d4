"""Calls a handler for each job that a dispatcher sends, and reports how it has ended."""

import inspect
import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, NamedTuple

from .._dispatcher import protocol
from .._dispatcher.clock import monotonic
from .._dispatcher.commit import Commit
from .._dispatcher.local import TICK
from .._dispatcher.monitor import Monitor
from .._dispatcher.protocol import ACK, BATCH_MAX, COMMITTED, GROUP, RELEASE, STOPPED, Settlement, TaskInfo
from .._dispatcher.requests import Subscription
from .._dispatcher.state import Attempt
from .._operations import transaction
from .._retry import Request
from ..client import Client
from ..errors import MortarMQError
from ..message import Delivery, Publish, decode_delivery, encode_batch, handled
from .checks import OUTAGE_PAUSE, HandlerCall, find_mistake, is_outage
from .dispatcher import HandlerDispatcher
from .held import HeldJobs
from .lanes import HandlerLanes
from .outcome import settlement_of

_NO_SPAN = nullcontext()
_NOT_ASYNC = "AsyncWorker needs an `async def` handler; for a plain function, use Worker"


class Options(NamedTuple):
    topic: str
    handler: Callable[[Delivery], Any]
    group: str
    concurrency: int
    prefetch: int
    lease_ms: int | None
    grace: float
    handler_timeout: float | None
    duplicates: float


class HandlerRunner(ABC):
    """One run of a worker. Threads and asyncio share its coroutines, which on a thread block instead of suspending."""

    _is_async: bool

    def __init__(self, client: Client, options: Options) -> None:
        group = options.group or GROUP
        self.dispatcher = HandlerDispatcher(options.concurrency, options.grace, options.prefetch)
        self.dispatcher.tasks[options.topic] = TaskInfo(
            options.topic, options.handler_timeout, self._is_async, group=group
        )
        self.dispatcher.runner.send = self._handle_command
        self._monitor = Monitor()
        self.lanes = HandlerLanes(client, self.dispatcher, self._monitor, Subscription(group, options.lease_ms))
        self._client = client
        self._options = options
        self._messages: dict[int, Delivery] = {}
        """Those of the jobs that have started and not finished, by number. It changes only inside the monitor."""
        self._held = HeldJobs()
        self._is_closed = False

    def serve(self) -> None:
        """Applies the time limits until the worker has stopped. It needs a thread that runs no handler."""
        try:
            self.lanes.start()
            while not self._wait_for_end():
                with self._monitor:
                    self._tick(monotonic())
        except BaseException as error:
            self.lanes.stop(error)
        finally:
            self._is_closed = True
            self.lanes.close()

    @abstractmethod
    def _start(self, attempts: list[Attempt]) -> None:
        """Takes jobs that have a slot. It is called inside the monitor."""

    @abstractmethod
    async def _send(self, request: Request) -> None: ...

    @abstractmethod
    async def _sleep(self, seconds: float) -> None: ...

    def _wait_for_end(self) -> bool:
        dispatcher = self.dispatcher

        def is_done() -> bool:
            return dispatcher.is_stopping and self.lanes.is_done(are_jobs_done=dispatcher.is_done(monotonic()))

        with self._monitor:
            return self._monitor.wait(is_done, TICK)

    def _tick(self, now: float) -> None:
        self.dispatcher.tick(now)
        self.dispatcher.fail_if_exhausted(now)

    def _handle_command(self, command: protocol.Command) -> None:
        if withdrawn := self._held.handle(command, monotonic()):
            self._report(protocol.Skipped(withdrawn))
        match command:
            case protocol.Start():
                self._start([self.dispatcher.runner.attempts[number] for number, _ in command.jobs])
            case protocol.Interrupt() if command.number in self._messages:
                self._interrupt(command.number, command.timeout)
            case protocol.Conclude():
                # The failure was logged with its exception.
                self._report(protocol.Concluding(command.number))

    def _interrupt(self, number: int, timeout: float | None) -> None:
        message = self._messages[number]
        message._exceeded_timeout = timeout
        message.lease_lost = True

    def _report(self, event: protocol.Event) -> None:
        """Call it inside the monitor."""
        self.dispatcher.handle(self.dispatcher.runner, event, monotonic())

    def _begin(self, attempt: Attempt, now: float) -> bool:
        """Whether to run the job. Call it with the monitor's lock held."""
        if may_run := self.dispatcher.start(attempt, now):
            self._messages[attempt.number] = decode_delivery(attempt.message, self._options.group)
        return may_run

    def _finish(self, attempt: Attempt, settlement: Settlement, now: float) -> Attempt | None:
        """May return the held job that has taken over the slot. Call it with the monitor's lock held."""
        del self._messages[attempt.number]
        if settlement is not ACK or attempt.stop_cause:
            # A handler that was told to stop may have returned without doing its work.
            self._report(protocol.Finished(attempt.number, STOPPED if attempt.stop_cause else settlement))
            self._monitor.wake()
            return self._successor(now)

        self.dispatcher.ack(attempt)
        # The settle lane waits only for the first settlement, and then until its batch is complete.
        if not 1 < len(self.dispatcher.leases.settlements) < BATCH_MAX or not self.dispatcher.runner.attempts:
            self._monitor.wake()
        return self._successor(now)

    def _skip(self, attempt: Attempt, now: float) -> Attempt | None:
        """As `_finish`, for a job that `_begin` has refused."""
        if attempt.settlement:
            # It was released with all held jobs, and its slot may have gone to another since.
            return None
        self._report(protocol.Skipped([attempt.number]))
        self._monitor.wake()
        return self._successor(now)

    def _successor(self, now: float) -> Attempt | None:
        while job := self._held.take(self._options.topic, now):
            if attempt := self.dispatcher.runner.attempts.get(job.number):
                return attempt
        return None

    def _report_return(self, attempt: Attempt) -> bool:
        """Ends the timeout of a job that is not finished yet. Returns false if its handler was told to stop."""
        with self._monitor:
            if not attempt.stop_cause:
                self._report(protocol.Returned(attempt.number))
            return not attempt.stop_cause

    def _begin_duplicate(self, attempt: Attempt) -> bool:
        """Whether to call the handler again, with a timeout of its own."""
        with self._monitor:
            return random.random() < self._options.duplicates and self.dispatcher.start(attempt, monotonic())

    async def _run(self, attempt: Attempt) -> Settlement:
        handled.set(message := self._messages[attempt.number])
        tracing = self._client._tracing
        try:
            with tracing._process(message, self._client._nodes.current) if tracing else _NO_SPAN:
                for is_duplicate in (False, True):
                    with HandlerCall(message):
                        result = self._options.handler(message)
                        if self._is_async:
                            if not inspect.isawaitable(result):
                                return self._refuse(_NOT_ASYNC)
                            result = await result

                    if result is not None and (mistake := self._find_mistake(result)):
                        return self._refuse(mistake)
                    if is_duplicate or not self._options.duplicates or not self._begin_duplicate(attempt):
                        break
                return await self._commit(attempt, message, result) if isinstance(result, Publish) else ACK
        except BaseException as error:
            # The end of `run` cancels a task, which is no failure of its handler.
            if self._is_closed or not self._report_return(attempt):
                return STOPPED
            if is_outage(error):
                await self._sleep(OUTAGE_PAUSE)
            return settlement_of(message, error, self.lanes.stop)

    def _find_mistake(self, result: object) -> str | None:
        """Raises an error if the result reports a failure of this message only."""
        if not self._is_async and inspect.isawaitable(result):
            return f"the handler returned {result!r} instead of doing its work"
        if (mistake := find_mistake(result)) and mistake.__cause__ is not None:
            raise mistake
        return str(mistake) if mistake else None

    def _refuse(self, mistake: str) -> Settlement:
        """Stops the worker, because every message would fail alike."""
        self.lanes.stop(TypeError(mistake))
        return RELEASE

    async def _commit(self, attempt: Attempt, message: Delivery, output: Publish) -> Settlement:
        """Acks a message with its handler's output. Raises a refusal, unless the lease has ended."""
        if not (messages := encode_batch(output.messages)):
            return ACK
        request = transaction(message.topic, message.group, [message.receipt_handle], output.topic, messages)
        request.is_abandoned = lambda: self._is_closed
        request.outlasts_proxy = True
        if not self._report_return(attempt):
            return STOPPED

        commit = Commit(attempt.log)
        while not self._is_closed:
            try:
                await self._send(request)
                return COMMITTED
            except MortarMQError as error:
                if settlement := commit.settlement_after(error):
                    return settlement
            await self._sleep(self.lanes.pause)
        return RELEASE
