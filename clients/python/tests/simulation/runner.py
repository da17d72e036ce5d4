"""A runner that runs no code. It starts the jobs that it is sent, and reports of them what a case says."""

import json
import math

from mortarmq._command.channel import Exit, Log, Logged
from mortarmq._dispatcher import protocol
from mortarmq._dispatcher.protocol import LEASE_ENDS_AT, Conclusion, Settlement
from mortarmq._handlers.held import HeldJobs

HEARTBEAT_INTERVAL = 0.25
REPORTS = {"wait": protocol.Waiting, "wake": protocol.Resuming, "advance": protocol.Advanced}


class Runner:
    def __init__(self, clock, broker, name, record, report):
        self.jobs = {}
        """The messages of those that run, by id."""
        self.inbox = []
        self.is_blocked = False
        self.has_exited = False
        self._clock = clock
        self._broker = broker
        self._name = name
        self._record = record
        self._report = report
        self._ids = {}
        self._held = HeldJobs()
        self._returned = set()
        self._beat_at = -math.inf
        self._loop_holder = None
        self._loop_held_at = math.inf

    def is_running(self, handle):
        return handle not in self._returned and any(it["receipt_handle"] == handle for it in self.jobs.values())

    def beat(self):
        now = self._clock.now
        if not self.is_blocked and now >= self._beat_at + HEARTBEAT_INTERVAL:
            self._beat_at = now
            self._report(protocol.Heartbeat(max(now - self._loop_held_at, 0), self._loop_holder))

    def read_inbox(self):
        while self.inbox:
            self._handle(self.inbox.pop(0))

    def apply(self, verb, words, options):
        """Takes an event of one of its jobs."""
        job = self.jobs[words[0]]
        number = job["number"]
        match verb:
            case "finish":
                self._finish(self.jobs.pop(words[0]), settlement_of(words[1:], options), float(options.get("took", 1)))
            case "enter" | "leave":
                self._report(protocol.Stepping(number, verb == "enter"))
            case "return":
                self._returned.add(job["receipt_handle"])
                self._report(protocol.Returned(number))
            case "unanswered":
                fields = {"action": words[1], "topic": job["topic"], "receipt_handle": job["receipt_handle"]}
                steps = [{"step": it} for it in options["steps"].split("+")] if "steps" in options else [{}]
                writes = [("/write", {"settle": words[1]}, json.dumps(fields | it).encode()) for it in steps]
                self._report(protocol.Unanswered(number, int(options.get("key", 0)), self._clock.now - 1, writes))
            case "answered":
                self._report(protocol.Answered(number, int(options.get("key", 0))))
            case "damage":
                self._report(protocol.Interrupting() if "thread" in words else protocol.Killed())
            case "hold":
                self._loop_holder = number
                self._loop_held_at = self._clock.now
            case _:
                job["has_waited"] |= verb == "wait"
                self._report(REPORTS[verb](number))

    def _finish(self, job, settlement, seconds):
        self._held.record_end(job["number"], job, settlement)
        self._report(protocol.Finished(job["number"], tuple(settlement), seconds))
        if not job["has_waited"] and (held := self._held.take(job["topic"], self._clock.now)):
            self._start(protocol.Start([(held.number, held.message)], held.start_by))

    def _handle(self, command):
        if withdrawn := self._held.handle(command, self._clock.now):
            self._report(protocol.Skipped(withdrawn))
        match command:
            case protocol.Start():
                self._start(command)
            case protocol.Interrupt() | protocol.Resume() if (name := self._ids.get(command.number)) in self.jobs:
                self._record(type(command).__name__.lower(), name)
            case protocol.Conclude():
                self._report(protocol.Concluding(command.number))
                if Conclusion(*command.conclusion).stored:
                    self._record("error", self._ids[command.number])
            case protocol.Stopping():
                for name in self.jobs:
                    self._record("notify", name)
            case Log():
                self._report(Logged())
            case Exit():
                self._record("exit", self._name)
                self.has_exited = True

    def _start(self, command):
        numbers = [number for number, _ in command.jobs]
        self._report(protocol.Started(numbers))
        if self._clock.now > command.start_by:
            self._report(protocol.Skipped(numbers))
            return

        for number, message in command.jobs:
            self._ids[number] = message["id"]
            self.jobs[message["id"]] = message | {"number": number, "has_waited": False}
            lease = self._broker.leases.get(message["receipt_handle"])
            is_leased = lease and message[LEASE_ENDS_AT] <= lease["ends_at"]
            self._record("start", message["id"], "in", self._name, *["beyond its lease"] * (not is_leased))


def settlement_of(words, options):
    action, *flags = words
    return Settlement(
        action,
        "Error" if action in ("nack", "dead") else None,
        int(options["delay_ms"]) if "delay_ms" in options else None,
        "1" if "result" in flags else None,
        "pause" in flags,
        "pause_key" in flags,
        ("child",) if "until" in flags else (),
    )
