"""Runs the jobs that a dispatcher sends: blocking functions on threads, and `async` ones on one event loop."""

import asyncio
import functools
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from ..._context import copy_for_job, empty_context
from ..._dispatcher import protocol
from ..._dispatcher.clock import monotonic
from ..._dispatcher.protocol import Command, Conclusion, Event, Report, Settlement
from ..._handlers.held import HeldJobs
from ..._retry import Request
from .._definition import Definition
from .._registry import Registry
from .broker_waits import report_slow_waits
from .conclusions import Conclusions
from .event_loop import EventLoop, OwnEventLoop
from .execution import Execution, GracePeriod, Host, Routine
from .hooks import Hooks
from .outcome import Outcomes
from .routines import DeadRoutine, TaskRoutine, tracing_middleware

_QUICK = 0.001
"""The end of a job that is quicker than this may be reported with those of the next, since a report costs as much."""
type _Queue = queue.SimpleQueue[Execution | None]


class Runner:
    """It decides nothing: the dispatcher limits how many jobs it has.

    Each job gets a copy of the context of the start hooks, which begins empty.

    Args:
        fail: Stops the worker.
        loop: For the `async` functions. By default, the runner starts its own if it needs one.
    """

    def __init__(
        self,
        registry: Registry,
        tasks: Sequence[Definition],
        report: Report,
        fail: Callable[[BaseException], None],
        loop: EventLoop | None = None,
    ) -> None:
        self._registry = registry
        self._client = registry.client
        self._closed = threading.Event()
        self.host = Host(self._client, registry.storage, self._closed)
        self._tasks = {task.name: task for task in tasks}
        tracing = tracing_middleware(self._client)
        ordinary = [TaskRoutine(task, tracing + registry.middleware) for task in tasks]
        dead = [DeadRoutine(task, registry, tracing) for task in tasks]
        # The command may send the dead letters of a task whose handlers have left the code since its first process.
        self._routines: dict[str, Routine] = {it.info.name: it for it in ordinary} | {it.info.name: it for it in dead}
        self.served = [it.info for it in ordinary] + [it.info for it in dead if it.handlers]
        """The tasks for which the dispatcher asks, including the hidden ones."""

        self._report = report
        self._fail = fail
        self._context = empty_context()
        self.outcomes = Outcomes(self._client, self._closed, fail)
        self.hooks = Hooks(registry, self._context, self._event_loop)
        self._executions: dict[int, Execution] = {}
        self._held = HeldJobs()
        self._conclusions = Conclusions(self._tasks, self._context, report)
        self._loop = loop or (OwnEventLoop(fail) if any(task.is_async for task in self.served) else None)
        self._async_jobs: dict[asyncio.Task[Any] | None, int] = {}
        """The number of the attempt that each asyncio task runs."""
        self._ready: _Queue = queue.SimpleQueue()
        self._thread_count = 0
        self._idle: list[None] = []
        """One item for each thread that has no job, and that no job in `_ready` waits for."""
        self._lent: queue.SimpleQueue[Execution | tuple[int, Conclusion] | None] = queue.SimpleQueue()
        """The jobs and conclusions for the thread that has called `serve`."""
        self.is_lent_thread_idle = False
        self.is_draining = False
        """Whether the lent thread is that of a test. It then also gets the conclusions, and the user's Ctrl-C."""
        self._unreported: deque[Event] = deque()
        registry.runners[self] = self._tasks

    def inherit_context(self) -> None:
        """Gives the hooks and jobs the caller's context variables, in which a test may have its fixtures."""
        for variable, value in copy_context().items():
            self._context.run(variable.set, value)

    def check_broker(self) -> None:
        """Fails before any start hook if the broker is unreachable, or refuses the credentials or the project."""
        self._client._send(Request("GET", "/whoami", expected_field="grants"))
        if project := self._registry.project:
            self._client._run(project.check_topics(self._tasks))

    def handle(self, command: Command) -> None:
        """Only one thread at a time may call it. It never waits for a job."""
        if withdrawn := self._held.handle(command, monotonic()):
            self._report(protocol.Skipped(withdrawn))
        match command:
            case protocol.Start():
                self._run(command.jobs, command.start_by)
            case protocol.Interrupt() if execution := self._executions.get(command.number):
                execution.stop(command.timeout)
            case protocol.Resume() if execution := self._executions.get(command.number):
                execution.resume()
            case protocol.Conclude() if self.is_draining and self.is_lent_thread_idle:
                self._lent.put((command.number, Conclusion(*command.conclusion)))
            case protocol.Conclude():
                self._conclusions.start(command.number, Conclusion(*command.conclusion))
            case protocol.Stopping():
                self.host.grace = GracePeriod(time.monotonic() + command.grace, command.grace)

    def send_heartbeat(self) -> None:
        """Also reports the jobs that wait for the broker. Do not call it inside the dispatcher's monitor."""
        report_slow_waits(lambda execution: execution.host is self.host)
        for execution in self._executions.copy().values():
            execution.report_end_of_steps()
        if self._loop is None:
            self._report(protocol.Heartbeat(0.0, None))
        else:
            holder = self._async_jobs.get(asyncio.current_task(self._loop.loop))
            self._report(protocol.Heartbeat(self._loop.heartbeat.blocked_for(), holder))

    def serve(self) -> None:
        """Lends this thread until `end_threads`. It runs each blocking job that comes while `is_lent_thread_idle`."""
        while execution := self._lent.get():
            if isinstance(execution, tuple):
                self._conclusions.run(*execution)
                continue

            end = self._run_in_slot(execution, is_callers_thread=self.is_draining)
            self.is_lent_thread_idle = True
            self._unreported.append(end)
            self._flush()

    def end_threads(self) -> None:
        """Ends `serve`, the commits that still wait for the broker, and all threads that no job holds."""
        self._closed.set()
        self._lent.put(None)
        for _ in range(self._thread_count):
            self._ready.put(None)

    def close(self) -> None:
        """Follows `end_threads`. It runs the stop hooks, and then ends the event loop."""
        self._registry.runners.pop(self, None)
        try:
            self._conclusions.close()
            self.hooks.stop()
        finally:
            if self._loop:
                self._loop.close()

    def _event_loop(self) -> EventLoop:
        self._loop = self._loop or OwnEventLoop(self._fail)
        return self._loop

    def _run(self, jobs: list[tuple[int, dict[str, Any]]], start_by: float) -> None:
        blocking = []
        for number, fields in jobs:
            execution = self._add(number, fields)
            if execution.routine.info.is_async:
                assert self._loop is not None
                self._loop.call_soon(self._create_task, self._loop, execution, start_by)
            else:
                blocking.append(execution)

        if blocking and (skip := self._begin(blocking, start_by)):
            self._report(skip)
        else:
            for execution in blocking:
                self._give_thread(execution)

    def _add(self, number: int, fields: dict[str, Any]) -> Execution:
        execution = Execution(number, self._routines[fields["topic"]], fields, self.host, self._report)
        self._executions[number] = execution
        return execution

    def _begin(self, executions: list[Execution], start_by: float) -> protocol.Skipped | None:
        """Returns what to report if the jobs must not run. The dispatcher may then already have released them."""
        numbers = [execution.number for execution in executions]
        self._flush(protocol.Started(numbers))
        now, first = monotonic(), executions[0]
        if now <= start_by and (not first.is_ahead or self._held.allows(first.fields, now)):
            return None

        for number in numbers:
            del self._executions[number]
        return protocol.Skipped(numbers)

    def _finish(self, execution: Execution, settlement: Settlement, started_at: float) -> protocol.Finished:
        self._held.record_end(execution.number, execution.fields, settlement)
        del self._executions[execution.number]
        execution.has_ended = True
        if execution.was_stopped:
            # Another thread of the job may still wait for a save.
            report_slow_waits(lambda other: other is execution)
        if execution.log_conclusion or execution.on_stored:
            self._conclusions.keep(execution)
        return protocol.Finished(execution.number, tuple(settlement), monotonic() - started_at)

    def _successor(self, ended: Execution) -> tuple[Execution, float] | None:
        """The held job that takes over a slot, with its deadline. A job that has waited may have no slot to pass on."""
        if ended.has_waited or not (job := self._held.take(ended.fields["topic"], monotonic())):
            return None
        execution = self._add(job.number, job.message)
        execution.is_ahead = True
        return execution, job.start_by

    def _run_in_slot(self, execution: Execution, *, is_callers_thread: bool = False) -> Event:
        """Runs a blocking job, and then the held ones that get its slot. The caller reports the last end."""
        while True:
            started_at = monotonic()
            context = copy_for_job(self._context)
            settlement = context.run(self.outcomes.run, execution, is_callers_thread=is_callers_thread)
            end = self._finish(execution, settlement, started_at)
            if not (successor := self._successor(execution)):
                return end

            self._unreported.append(end)
            execution, start_by = successor
            if skip := self._begin([execution], start_by):
                return skip

    def _flush(self, *more: Event) -> None:
        events = []
        # Another thread may flush too.
        with suppress(IndexError):
            while self._unreported:
                events.append(self._unreported.popleft())
        if events or more:
            self._report(*events, *more)

    def _give_thread(self, execution: Execution) -> None:
        if self.is_lent_thread_idle:
            self.is_lent_thread_idle = False
            self._lent.put(execution)
            return

        if self._idle:
            self._idle.pop()
        else:
            self._start_thread(self._work)
            self._thread_count += 1
        self._ready.put(execution)

    def _work(self) -> None:
        """The thread that takes the last ready job reports the ends that the others have left."""
        while execution := self._ready.get():
            if self._ready.empty():
                self._flush()

            started_at = monotonic()
            end = self._run_in_slot(execution)
            # The report may bring the next job, which must find this thread idle.
            self._idle.append(None)
            self._unreported.append(end)
            if self._ready.empty() or monotonic() > started_at + _QUICK:
                self._flush()

    def _create_task(self, loop: EventLoop, execution: Execution, start_by: float) -> None:
        # The loop's task factory could start the job eagerly, before it can be canceled.
        job = asyncio.Task(
            self._work_async(loop, execution, start_by), loop=loop.loop, context=copy_for_job(self._context)
        )
        self._async_jobs[job] = execution.number
        job.add_done_callback(self._end_task)

    async def _work_async(self, loop: EventLoop, execution: Execution, start_by: float) -> bool:
        """Returns whether it has passed its slot on. Its end is then reported with the start of that job."""
        job = asyncio.current_task()
        assert job is not None
        execution.cancel = functools.partial(loop.call_soon, job.cancel)
        loop.heartbeat.record_progress()
        if skip := self._begin([execution], start_by):
            self._report(skip)
            return False

        started_at = monotonic()
        settlement = await self.outcomes.run_async(execution)
        self._unreported.append(self._finish(execution, settlement, started_at))
        if successor := self._successor(execution):
            self._create_task(loop, *successor)
        loop.heartbeat.record_progress()
        if monotonic() > started_at + _QUICK:
            self._flush()
        return successor is not None

    def _end_task(self, job: asyncio.Task[bool]) -> None:
        # Another job can cancel a task before its first step. The dispatcher then releases it as not started.
        self._executions.pop(self._async_jobs.pop(job), None)
        error = None if job.cancelled() else job.exception()
        if job.cancelled() or error or not job.result():
            self._flush()
        if error:
            self._fail(error)

    def _start_thread(self, target: Callable[[], None]) -> None:
        def run() -> None:
            try:
                target()
            except BaseException as error:
                self._fail(error)

        # A job that ignores the end of the grace period must not keep the process alive.
        threading.Thread(target=run, name="mortarmq", daemon=True).start()
