"""Puts a real worker on the fake clock, between the fake broker and fake runners."""

import dataclasses
import functools
import logging
import select
import signal
import socket
import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock

import mortarmq.client
from mortarmq import Client, _retry
from mortarmq._command import inbox, process, supervisor
from mortarmq._command.arguments import Arguments
from mortarmq._dispatcher import declarer, lanes, monitor
from mortarmq._dispatcher.protocol import TaskInfo
from mortarmq._fork import PerProcess
from mortarmq.message import log
from mortarmq.tasks import App, TaskWorker, _local, worker

from .broker import Broker
from .clock import Clock, Event
from .process import Process
from .runner import Runner
from .table import split_options

URL = "http://127.0.0.1:1"
MEMORY_MAX = 2**20


class World:
    def __init__(self, settings, patch, resources):
        self.clock = Clock()
        self.outputs = []
        self._settings = settings
        self._patch = patch
        self._resources = resources
        self._broker = Broker(self.clock, settings["lease"], self._record)
        self._broker.is_running = lambda handle: any(it.is_running(handle) for it in self._runners)
        self._processes = []
        self._runners = []
        self._imports = "succeed"
        self._is_signaled = False

        timeout = settings["timeout"] or None
        self._tasks = [TaskInfo("plain", None, False), TaskInfo("other", None, False)]
        self._tasks += [TaskInfo("timed", timeout, False), TaskInfo("async", timeout, True)]
        lease_ms = round(settings["lease"] * 1000)
        self._declaration = {"tasks": [{"topic": it.name, "settings": {"lease_ms": lease_ms}} for it in self._tasks]}

        self._replace_clock()
        self._capture_errors()
        self._stop, run = self._create_command() if settings["processes"] else self._create_program()
        self.clock.start(lambda: self._record("quit", run()))

    def apply(self, event):
        (verb, *words), options = split_options(event)
        match verb:
            case "signal":
                self._is_signaled = True
                self._stop()
            case "imports":
                self._imports = words[0]
            case "block" | "unblock":
                self._runners[int(words[0]) - 1].is_blocked = verb == "block"
            case "crash":
                self._processes[int(words[0]) - 1].end(-signal.SIGSEGV)
            case "close":
                self._processes[int(words[0]) - 1].close()
            case "grow":
                self._processes[int(words[0]) - 1].resident_bytes = 2 * MEMORY_MAX
            case _ if not self._broker.apply(verb, words, options):
                (runner,) = (it for it in self._runners if words[0] in it.jobs)
                runner.apply(verb, words, options)

    def _record(self, *words):
        if not (self._is_signaled and words[0] == "exit"):
            self.outputs.append(" ".join(map(str, words)))

    def _replace_clock(self):
        clock = self.clock
        own = threading.get_ident()
        fakes = {
            "monotonic": lambda: clock.now,
            "time": SimpleNamespace(
                monotonic=lambda: clock.now,
                # An earlier test may have left a thread behind that still uses a client.
                sleep=lambda it: clock.sleep(it) if threading.get_ident() == own else time.sleep(it),
                time_ns=time.time_ns,
            ),
            "random": SimpleNamespace(uniform=max),
            "_LockGate": lambda: Event(clock),
        }
        for module in (_local, _retry, mortarmq.client, declarer, lanes, monitor, process, supervisor, worker):
            for name in fakes.keys() & vars(module):
                self._patch(module, name, fakes[name])
        for module in (declarer, lanes, supervisor):
            self._patch(module, "threading", SimpleNamespace(Thread=clock.thread, Event=lambda: Event(clock)))

    def _capture_errors(self):
        handler = logging.Handler(logging.ERROR)
        handler.emit = lambda record: self._record("error", getattr(record, "job_id", "worker"))
        self._patch(log, "handlers", [handler])
        self._patch(log, "propagate", False)
        self._resources.callback(log.setLevel, log.level)

    def _connect(self, *_, **__):
        client = Client(URL, token="", tls_ca="")
        client._transports = PerProcess(lambda: self._broker)
        return client

    def _create_command(self):
        def by_pid(pid):
            return next(it for it in self._processes if it.pid == pid)

        self._patch(process, "start_process", self._spawn)
        self._patch(process, "kill_group", Process.kill)
        self._patch(inbox, "select", SimpleNamespace(**vars(select) | {"poll": self._create_poll}))
        for module in (inbox, process):
            self._patch(module, "socket", SimpleNamespace(socketpair=self._create_sockets))
        for name in ("Watchdog", "end_session", "reap_orphans", "signal"):
            self._patch(supervisor, name, Mock() if name in ("Watchdog", "signal") else lambda _: None)
        self._patch(supervisor, "resident_bytes", lambda pid: by_pid(pid).resident_bytes)
        self._patch(supervisor, "Client", self._connect)

        slots, processes, max_jobs = (int(self._settings[it]) for it in ("slots", "processes", "max-jobs"))
        arguments = Arguments("app", None, slots, processes, self._settings["grace"], max_jobs, MEMORY_MAX, None)
        arguments = dataclasses.replace(arguments, lease_ahead=bool(self._settings["ahead"]))
        command = supervisor.Supervisor(arguments)
        return lambda: command._on_signal(signal.SIGTERM, None), command.run

    def _create_sockets(self):
        return [self._resources.enter_context(it) for it in socket.socketpair()]

    def _create_poll(self):
        real = select.poll()
        return SimpleNamespace(register=real.register, poll=lambda ms: self.clock.wait(lambda: real.poll(0), ms / 1000))

    def _spawn(self, sockets, _, *, is_relay):
        outcome = self._imports
        if outcome == "bind":
            outcome = "fail" if any(it.status is None for it in self._processes) else "succeed"
        child = Process(self.clock, self._broker, len(self._processes) + 1, self._record, sockets[0])
        self._processes.append(child)
        self._runners.append(child.runner)

        app = {"tasks": self._tasks, "declaration": self._declaration, "log_level": logging.INFO}
        client = {"urls": [URL], "headers": {}, "timeout": None, "tls_ca": None}
        features = dict.fromkeys(["needs_relay", "has_log_handlers", "has_stop_hooks", "has_tracing"], False)
        self.clock.start(child.run, (app | client | features, outcome))
        self.clock.on_advance.append(child.beat)
        return child

    def _create_program(self):
        def create_runner(_registry, _tasks, report, *_):
            self._runners.append(runner := Runner(self.clock, self._broker, 1, self._record, report))
            self.clock.start(serve, (runner,))
            return Mock(served=self._tasks, handle=runner.inbox.append, send_heartbeat=runner.beat)

        def serve(runner):
            while self.clock.wait(lambda: runner.inbox):
                runner.read_inbox()

        def run():
            try:
                program.run()
            except RuntimeError:
                return 1
            return 0

        self._patch(_local, "Runner", create_runner)
        self._patch(worker, "declaration_of", lambda *_: self._declaration)
        prefetching = functools.partial(worker.LocalDispatcher, prefetch=int(self._settings["prefetch"]))
        self._patch(worker, "LocalDispatcher", prefetching)
        app = App(self._connect())
        app.task(name="plain")(lambda: None)
        slots, grace, ahead = (self._settings[it] for it in ("slots", "grace", "ahead"))
        program = TaskWorker(app, concurrency=int(slots), grace=grace, lease_ahead=bool(ahead))
        return program.stop, run
