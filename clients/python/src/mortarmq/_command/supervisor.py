"""The first process of the command. It runs no code of the app, so no job can block it or crash it."""

import json
import logging
import math
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack

from .._dispatcher.clock import monotonic
from .._dispatcher.lanes import Lanes
from .._dispatcher.local import TICK
from .._dispatcher.monitor import Monitor
from .._dispatcher.protocol import TaskInfo
from .._dispatcher.requests import Settled
from .._dispatcher.state import RunnerState
from .._fork import PerProcess
from .._sessions import end_session
from .._signals import STOP_SIGNALS
from ..client import Client
from ..errors import MortarMQError
from ..message import log
from ..tasks.worker import log_start, log_stop
from . import relay
from .arguments import Arguments
from .channel import ChildMessage, Failed, Hello, Logged, Settings
from .health import HealthServer
from .inbox import Inbox
from .logs import ForwardingHandler
from .pool import Pool
from .process import Child, describe_end, kill_group, start_process
from .restarts import FAILURES_MAX, Restarts
from .system import reap_orphans, resident_bytes
from .watchdog import Watchdog

_EXIT_TIME_MIN = 1.0
"""The time for a child's normal exit, even if the grace period is over."""
_START_TIMEOUT_MIN = 60.0
_START_FACTOR = 10
"""A replacement may take this many times as long to serve as the first child took."""
_MEMORY_INTERVAL = 0.25
_ALIVE_TIMEOUT = 10.0
_HEARD_RECENTLY = 0.5


class _Failure(Exception):
    """Stops the command. Its message, if it has one, is printed without a stack trace."""

    def __init__(self, text: str, status: int = 1) -> None:
        super().__init__(text)
        self.status = status


class Supervisor:
    """Its main thread starts and kills the children, as `Pool` decides."""

    def __init__(self, arguments: Arguments) -> None:
        self._arguments = arguments
        self._watchdog = Watchdog()
        self._monitor = Monitor()
        self._pool = Pool(arguments)
        self._lanes: Lanes | None = None
        """`None` until the first hello."""
        self._settings: Settings | None = None
        self._has_declared = False
        self._log_handler = ForwardingHandler(self._forward_record)
        self._children: list[Child] = []
        self._inbox = Inbox(self._children, self._handle)
        self._relay: subprocess.Popen[bytes] | None = None
        self._resources = ExitStack()
        self._is_signaled = False
        self._has_logged_stop = False
        self._ticked_at = monotonic()
        self._measured_at = -math.inf
        self._restarts = Restarts()
        self._start_timeout = math.inf

    def run(self) -> int:
        """Returns the exit status."""
        for number in STOP_SIGNALS:
            signal.signal(number, self._on_signal)
        log.addHandler(self._log_handler)
        log.setLevel("INFO")
        log.propagate = False

        with self._resources:
            self._resources.callback(self._log_handler.write_backlog)
            self._resources.callback(self._watchdog.close)
            self._resources.callback(self._kill_all)
            self._serve_health()
            while not self._tick():
                self._monitor.sleep(TICK, self._pool.release_due_at)
        return _exit_status(self._pool.failure)

    def _on_signal(self, number: int, _: object) -> None:
        if not self._is_signaled:
            self._is_signaled = True
            return

        self._kill_all()
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        # The first process of a container ignores a signal that it does not handle.
        os._exit(128 + number)

    def _serve_health(self) -> None:
        if (port := self._arguments.health_port) is None:
            return
        try:
            server = HealthServer(port, is_alive=self._is_alive, is_ready=self._is_ready)
        except OSError as error:
            self._fail(f"cannot listen on the --health-port {port}: {error}")
        else:
            self._resources.callback(server.socket.close)
            # A log record would wait until a child has imported the app.
            print(f"the worker answers health checks on port {server.server_address[1]}", file=sys.stderr)

    def _is_alive(self) -> bool:
        return monotonic() < self._ticked_at + _ALIVE_TIMEOUT

    def _is_ready(self) -> bool:
        is_serving = any(child.is_serving for child in self._children) and not self._pool.is_stopping
        return is_serving and not self._is_signaled and self._lanes is not None and self._lanes.is_reachable()

    def _handle(self, child: Child, message: ChildMessage) -> None:
        if isinstance(message, Hello):
            self._record_hello(child, json.loads(message.settings), monotonic())
        elif isinstance(message, Logged):
            child.unlogged.popleft()
        elif isinstance(message, Failed):
            self._fail(message.problem)
        else:
            self._pool.handle(child.runner, message, monotonic())

    def _tick(self) -> bool:
        """Returns whether the command has ended."""
        statuses = self._collect_statuses()
        # The clock comes first: a job whose `started` is not read after this has not started in time.
        now = self._ticked_at = monotonic()
        with self._monitor:
            # A job that the same signal has ended must find the pool stopping.
            if self._is_signaled:
                self._pool.stop(now)
            for child, status in statuses.items():
                while self._inbox.read(child):
                    pass
                if status is not None:
                    self._record_end(child, status, now)

            if self._relay and (status := self._relay.poll()) is not None:
                self._fail(f"the process that sends the requests with the app's SSL context {describe_end(status)}")
            self._log_stop()
            self._check_memory(now)
            self._pool.tick(now)
            self._pool.add_replacements()
            self._log_handler.forward_backlog()
            for child in self._children:
                self._end_if_due(child, now)
            is_done = self._pool.is_stopping and self._is_done()

        self._start_children(now)
        if is_done and self._lanes:
            self._lanes.close()
        return is_done

    def _collect_statuses(self) -> dict[Child, int | None]:
        """A child has a status only when its programs have ended too, so that none runs beside a retry."""
        statuses = {child: child.process.poll() for child in self._children}
        for child, status in statuses.items():
            if status is not None:
                end_session(child.process.pid)
                self._watchdog.remove(child.process.pid)
        reap_orphans([it.pid for it in (self._relay, *(child.process for child in self._children)) if it])
        return statuses

    def _is_done(self) -> bool:
        has_exiting_child = any(not child.runner.attempts for child in self._children)
        is_settled = not self._lanes or self._lanes.is_done(are_jobs_done=not self._pool.unfinished)
        return is_settled and not has_exiting_child

    def _start_children(self, now: float) -> None:
        with self._monitor:
            for runner in [it for it in self._pool.runners if not it.pid and it.is_retired and not it.attempts]:
                self._pool.remove(runner, None)
            due = self._restarts.due(self._pool.runners, now)

        names = [task.name for task in self._pool.tasks.values() if not task.is_on_dead]
        for runner in due:
            try:
                self._children.append(Child(runner, names or None))
                self._watchdog.add(runner.pid)
            except OSError as error:
                self._record_start_failure(f"cannot be started: {error}", now)
                return

    def _record_hello(self, child: Child, settings: Settings, now: float) -> None:
        if child.is_killed or self._pool.is_stopping:
            return

        child.runner.send = child.send
        self._restarts.failures = 0
        if self._is_too_large_for_a_job(child):
            return

        is_first_hello = self._settings is None
        if is_first_hello:
            self._settings = settings
            self._start_timeout = max(_START_FACTOR * (now - child.started_at), _START_TIMEOUT_MIN)
            self._pool.tasks = {task[0]: TaskInfo(*task) for task in settings["tasks"]}
            log.setLevel(settings["log_level"])
            self._log_handler.app_has_handlers = settings["has_log_handlers"]
        self._pool.begin_serving(child.runner, now)

        if self._has_declared and self._arguments.processes > 1 and not child.runner.is_isolated:
            self._log_start(child.runner.pid)
        if is_first_hello and not self._is_signaled:
            self._lanes = Lanes(
                self._connect(settings), self._pool, self._monitor, settings["declaration"], self._inbox
            )
            self._lanes.on_settled = self._forward_spans if settings["has_tracing"] else None
            self._lanes.on_idle = self._stop_if_idle
            # The first declaration can take as long as an outage, in which the children still need supervision.
            threading.Thread(target=self._start_lanes, args=(self._lanes,), name="mortarmq", daemon=True).start()

    def _start_lanes(self, lanes: Lanes) -> None:
        try:
            assert lanes.declarer is not None
            lanes.declarer.start()
            with self._monitor:
                self._has_declared = True
                serving = [child.runner.pid for child in self._children if child.is_serving]
                for pid in [os.getpid()] if self._arguments.processes == 1 else serving:
                    self._log_start(pid)
            lanes.start()
        except BaseException as error:
            lanes.stop(error)

    def _stop_if_idle(self, idle_for: float) -> None:
        limit = self._arguments.exit_when_idle
        with self._monitor:
            if limit is not None and idle_for >= limit and not self._pool.is_stopping:
                log.info("the worker has had no job for %g s, and exits", limit)
                self._pool.stop(monotonic())

    def _log_start(self, pid: int) -> None:
        assert self._settings is not None
        log_start(pid, self._settings["urls"], self._arguments.concurrency, self._pool.tasks.values())

    def _connect(self, settings: Settings) -> Client:
        client = Client(settings["urls"], token="", tls_ca=settings["tls_ca"] or "", timeout=settings["timeout"])
        client._nodes.headers = settings["headers"]
        client._nodes.has_connected = True
        self._resources.enter_context(client._nodes.outage.enabled())

        if settings["needs_relay"]:
            own, others = zip(*(socket.socketpair() for _ in range(relay.CONNECTIONS)), strict=True)
            self._relay = start_process(others, None, is_relay=True)
            transport = relay.RelayTransport(own)
            client._transports = PerProcess(lambda: transport)
        return client

    def _check_memory(self, now: float) -> None:
        if self._arguments.max_memory is None or now < self._measured_at + _MEMORY_INTERVAL:
            return

        self._measured_at = now
        for child in self._children:
            if child.is_serving and not child.runner.exceeded_limit and (problem := self._excess_memory(child)):
                self._pool.record_excess_memory(child.runner, problem, now)

    def _is_too_large_for_a_job(self, child: Child) -> bool:
        if problem := self._excess_memory(child):
            self._fail(f"a process that has run no job {problem}; raise the limit")
        return problem is not None

    def _excess_memory(self, child: Child) -> str | None:
        limit = self._arguments.max_memory
        if limit is None or (size := resident_bytes(child.runner.pid)) <= limit:
            return None
        return f"exceeded --max-memory of {limit / 2**20:.0f} MiB with {size / 2**20:.0f} MiB"

    def _end_if_due(self, child: Child, now: float) -> None:
        runner = child.runner
        if child.is_killed:
            return

        if runner.send is None:
            if runner.is_retired and not runner.attempts:
                child.kill()
            elif not child.is_first and now > child.started_at + self._start_timeout:
                child.kill()
                self._record_start_failure(f"has not started within {self._start_timeout:.0f} s", now)
        elif self._pool.must_kill(runner, now):
            child.kill()
        elif child.exit_by is not None and now >= child.exit_by:
            log.warning("worker %d exits without waiting for its threads, because the grace period is over", runner.pid)
            child.kill()
        elif runner.is_retired and not runner.attempts and child.exit_by is None and not self._awaits_broker(runner):
            child.end_by(now + max(self._exit_time(now), _EXIT_TIME_MIN))

    def _exit_time(self, now: float) -> float:
        """Stop hooks get a grace period of their own, because a job may have used up the first."""
        if self._settings and self._settings["has_stop_hooks"]:
            return self._arguments.grace
        return min(self._arguments.grace, self._pool.grace_ends_at - now)

    def _awaits_broker(self, runner: RunnerState) -> bool:
        """Whether its process may be the only one that can record, log or announce its last settlements."""
        leases = self._pool.leases
        has_tracing = self._settings is not None and self._settings["has_tracing"]
        awaited = (it for it in leases.held if has_tracing or it.fatal_error is not None or it.task.announces)
        return not leases.failing_tasks and any(it.runner is runner for it in awaited)

    def _record_end(self, child: Child, status: int, now: float) -> None:
        runner = child.runner
        self._children.remove(child)
        child.channel.close()
        self._log_handler.take_back(child.unlogged)

        if runner.send is None and not child.is_ending and not self._pool.is_stopping:
            self._record_early_end(child, status, now)
            return

        if not child.is_ending:
            sequel = "" if runner.is_isolated or self._pool.is_stopping else ", and is replaced"
            # If a job is at fault, its death is the error.
            level = logging.WARNING if runner.started() else logging.ERROR
            log.log(level, "worker %d ended with status %d%s", runner.pid, status, sequel)
            if not runner.jobs_started:
                self._restarts.pause(now)
        self._pool.remove(runner, None if child.is_ending else describe_end(status))

    def _record_early_end(self, child: Child, status: int, now: float) -> None:
        problem = f"{describe_end(status)} before it served"
        # If several processes have served at once, nothing that they hold can be the cause.
        may_conflict = self._arguments.processes == 1 and bool(self._children)
        if child.is_first:
            # A child that has exited has printed its error.
            self._fail(f"the first process {problem}" if status < 0 else "", 128 - status if status < 0 else status)
        elif not may_conflict:
            self._record_start_failure(problem, now)
        else:
            log.warning("a new process %s, and is tried again when the others have ended", problem)
            self._restarts.record_conflict(now)
            if child.runner.is_isolated:
                self._pool.make_exclusive(child.runner, now)
                return
        self._pool.remove(child.runner, None)

    def _record_start_failure(self, problem: str, now: float) -> None:
        log.error("a new process %s", problem)
        self._restarts.record_failure(now)
        if self._restarts.failures >= FAILURES_MAX:
            self._fail(f"{FAILURES_MAX} processes in a row have failed to start")

    def _log_stop(self) -> None:
        if not self._pool.is_stopping or self._has_logged_stop or not self._has_declared:
            return

        self._has_logged_stop = True
        if self._arguments.processes == 1:
            log_stop(os.getpid(), self._pool.unfinished)
            return
        for child in self._children:
            if child.is_serving:
                log_stop(child.runner.pid, len(child.runner.attempts))

    def _forward_spans(self, settled: Settled) -> None:
        if child := self._emitter():
            child.send(settled)

    def _forward_record(self, record: logging.LogRecord) -> bool:
        if child := self._emitter():
            child.log(record)
        return child is not None

    def _emitter(self) -> Child | None:
        """A child that is likely to emit a record or a span."""
        # The process of a suspect is the most likely to crash.
        for child in sorted(self._children, key=lambda it: it.runner.is_isolated):
            is_responsive = monotonic() - child.runner.heard_at < _HEARD_RECENTLY
            if child.is_serving and is_responsive and child.runner.deadline == math.inf:
                return child
        return None

    def _fail(self, text: str, status: int = 1) -> None:
        with self._monitor:
            self._pool.stop(monotonic(), _Failure(text, status))

    def _kill_all(self) -> None:
        for child in self._children:
            child.kill()
        if self._relay:
            kill_group(self._relay)


def _exit_status(failure: BaseException | None) -> int:
    if failure is None:
        return 0
    if not isinstance(failure, _Failure | MortarMQError):
        raise failure

    if str(failure):
        print(f"error: {failure}", file=sys.stderr)
    return failure.status if isinstance(failure, _Failure) else 1
