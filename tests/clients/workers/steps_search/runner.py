"""Runs many cases at once. One signal interrupts a whole batch of jobs, each held at its own point."""

import itertools
import re
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress

from harness import until
from harness.proxy import LOSE_RESPONSE, Proxy

from ..sites import Site, Worker
from .rules import Case

KINDS = ("suspension", "failure", "refused save", "outage", "stop", "kill", "stall")

_BATCH_MAX = 400
_SLOTS = _BATCH_MAX + 30
"""Leaves slots for children while a whole batch is held."""
_LEASE_S = 5
_GRACE_S = 8
_SUSPENDS_AFTER_S = 0.8 * _GRACE_S
"""A stopping worker suspends jobs only this late."""
_IDLE_MAX_S = 30
"""Jobs that leave no record for this long will never end."""
_REFUSALS = (503, 0, LOSE_RESPONSE)
_TAG = re.compile(rb"case-(\d+)-")
_EVENTS = ("enter", "reached", "call", "raised", "returned", "commit", "child")


class Runner:
    def __init__(self, site: Site, proxy: Proxy, style: str) -> None:
        self.refused_saves = 0
        self._site = site
        self._proxy = proxy
        self._style = style
        self._numbers = itertools.count()
        self._running: dict[int, Case] = {}
        self._to_refuse: set[int] = set()
        self._gate = ""
        """The file for which the held jobs of this batch wait."""
        self._worker = self._start_worker()

        (site.directory / "marks").mkdir()
        proxy.inspect = self._inspect

    def run(self, cases: list[Case]) -> None:
        """Fills in the status and the records of each case."""
        batched = {"outage": self._outage, "stop": self._stop, "kill": self._kill, "stall": self._stall}
        for kind in [None, *batched]:
            chosen = [it for it in cases if (it.kind if it.kind in batched else None) == kind]
            for first in range(0, len(chosen), _BATCH_MAX):
                self._run_batch(chosen[first : first + _BATCH_MAX], batched.get(kind))

    def has_lost_lease_by_chance(self, case: Case) -> bool:
        """An overloaded machine lets leases expire, which is a second interruption."""
        expiries = [it for it in self._site.leases(case.job) if it.outcome == "lease_expired"]
        return len(expiries) > (case.dead_worker is not None)

    def _run_batch(self, cases: list[Case], interrupt: Callable[[], None] | None) -> None:
        self._running = {next(self._numbers): case for case in cases}
        self._to_refuse = {number for number, case in self._running.items() if case.kind == "refused save"}
        self._gate = f"gate{min(self._running)}"

        given = [
            {"tag": _tag(number), "gate": self._gate, "kind": it.kind, "point": it.point, "program": it.program}
            for number, it in self._running.items()
        ]
        messages = [{"payload": {"case": it}} for it in given]
        stored = self._site.node.http("POST", "/v1/topics/program/produce/batch", {"messages": messages}).json()
        for case, message in zip(cases, stored["messages"], strict=True):
            case.job = message["id"]

        if interrupt:
            self._wait_for(lambda: not self._unfinished([it for it in cases if not it.events("reached")]))
            interrupt()
        self._wait_until_ended()

        for case in self._unfinished(cases):
            case.status = self._site.status(case.job)
            self._site.node.http("POST", "/v1/jobs/cancel", {"ids": [case.job], "running": True})

    def _outage(self) -> None:
        """No save succeeds for longer than a lease, which the broker does not count against it."""
        node = self._site.node
        node.kill()
        self._release()
        time.sleep(_LEASE_S + 1.5)
        node.start()
        until(node.is_ready, timeout_s=300)

    def _stop(self) -> None:
        worker = self._worker
        worker.process.terminate()
        deadline = time.monotonic() + _GRACE_S
        until(lambda: "is stopping" in worker.log())
        time.sleep(_SUSPENDS_AFTER_S + 0.1)
        self._release()
        assert worker.process.wait(60) == 0, worker.log()

        if time.monotonic() > deadline:
            self._mark_dead(worker)
        self._worker = self._start_worker()

    def _kill(self) -> None:
        self._worker.destroy()
        self._mark_dead(self._worker)
        self._worker = self._start_worker()

    def _stall(self) -> None:
        """The held runs go on after another worker has finished their jobs, and no parent tells them to stop."""
        worker = self._worker
        worker.process.send_signal(signal.SIGSTOP)
        self._mark_dead(worker)
        # Its open polls would take the jobs again, and the broker would isolate those after their second expiry.
        for connection in self._proxy.connections.copy():
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

        self._worker = self._start_worker()
        self._wait_until_ended()
        self._release()
        self._wait_for(lambda: False, idle_max_s=1)
        worker.destroy()

    def _inspect(self, data: bytes) -> int | None:
        """Refuses the first request that names a case after its job has reached the point: a save, start or ack."""
        for number in self._to_refuse.intersection(map(int, _TAG.findall(data))):
            if (self._site.directory / "marks" / _tag(number)).exists():
                self._to_refuse.discard(number)
                self.refused_saves += 1
                return _REFUSALS[number % len(_REFUSALS)]
        return None

    def _start_worker(self) -> Worker:
        variables = {"TASKS": "{}", "ASYNC": "1" if self._style == "python-async" else ""}
        flag = f"--concurrency={_SLOTS}"
        return self._site.start(flag, program="generated", lease_s=_LEASE_S, grace_s=_GRACE_S, **variables)

    def _release(self) -> None:
        (self._site.directory / self._gate).touch()

    def _mark_dead(self, worker: Worker) -> None:
        for case in self._running.values():
            case.dead_worker = worker.number

    def _wait_until_ended(self) -> None:
        def have_children_ended() -> bool:
            group = self._site.group("leaf")
            return group["depth"] == group["scheduled"]

        self._wait_for(lambda: not self._unfinished(list(self._running.values())) and have_children_ended())

    def _unfinished(self, cases: list[Case]) -> list[Case]:
        if asked := [it for it in cases if not it.status]:
            body = {"ids": [it.job for it in asked], "group": "default", "wait_ms": 0}
            results = self._site.node.http("POST", "/v1/jobs/status", body).json()["results"]
            for case, result in zip(asked, results, strict=True):
                case.status = result.get("job") or {}
        return [it for it in asked if not it.status]

    def _wait_for(self, condition: Callable[[], bool], idle_max_s: float = _IDLE_MAX_S) -> None:
        """Collects records until the condition holds, or no more come."""
        active_at = time.monotonic()
        while not condition() and time.monotonic() < active_at + idle_max_s:
            time.sleep(0.2)
            if self._collect():
                active_at = time.monotonic()
        self._collect()

    def _collect(self) -> bool:
        lines = self._site.records.take(*_EVENTS)
        for line in lines:
            if case := self._running.get(int(line["tag"].split("-")[1])):
                case.lines.append(line)
        return bool(lines)


def _tag(number: int) -> str:
    """Starts the name of each step of a case, so that the proxy knows its requests."""
    return f"case-{number}-"
