"""Runs many cases at once. One signal interrupts a whole batch of jobs, each held at its own point."""

import itertools
import json
import re
import signal
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from harness import until
from harness.nodes import Node, running
from harness.proxy import LOSE_RESPONSE, Proxy, proxy_to

from ..sites import Site, Worker
from .rules import Case, check

_BATCHED_KINDS = ("outage", "stop", "kill", "stall")
KINDS = ("suspension", "failure", "refused save", *_BATCHED_KINDS)

_BATCH_MAX = 200
_ACTIVE_MAX = 24
"""The jobs that run at a time, besides the held ones. With more, a slow broker would renew leases too late."""
_LEASE_S = 5
_SAFE_LEASE_S = 120
"""For a worker whose leases need not expire."""
_GRACE_MIN_S = 8
_GRACE_USED = 0.8
"""A stopping worker suspends jobs only after this part of the grace period. The rest must do for the whole batch."""
_IDLE_MAX_S = 30
"""Jobs that leave no record for this long will never end."""
_REFUSALS = (503, 0, LOSE_RESPONSE)
_REPLACED = re.compile(r"(?:worker|process) (\d+)(?: .*is replaced|: released its jobs)")
_CLOCK_ERROR_S = 0.005
_TAG = re.compile(rb"case-(\d+)-")
_PORTS_LOCK = threading.Lock()
_EVENTS = ("enter", "reached", "call", "raised", "returned", "commit", "child")


def run(cases: list[Case], style: str, directory: Path) -> None:
    """Fills in what has happened to each case. Each batched kind has its own broker, so that their waits overlap."""

    def run_kind(kind: str | None) -> None:
        if chosen := [it for it in cases if (it.kind if it.kind in _BATCHED_KINDS else None) == kind]:
            with _runner(style, Path(tempfile.mkdtemp(prefix=f"{kind or 'unbatched'}-", dir=directory))) as runner:
                for first in range(0, len(chosen), _BATCH_MAX):
                    runner.run_batch(chosen[first : first + _BATCH_MAX], kind)

    with ThreadPoolExecutor(len(_BATCHED_KINDS) + 1) as threads:
        list(threads.map(run_kind, [None, *_BATCHED_KINDS]))


@contextmanager
def _runner(style: str, directory: Path) -> Iterator[_Runner]:
    with _PORTS_LOCK:
        node = Node(directory / "node")
    with (
        running(node),
        proxy_to(node.ports["http"]) as proxy,
        closing(Site(style.removesuffix("-async"), directory / "site", node, proxy.endpoint)) as site,
    ):
        yield _Runner(site, proxy, style)


class _Runner:
    def __init__(self, site: Site, proxy: Proxy, style: str) -> None:
        self._site = site
        self._proxy = proxy
        self._style = style
        self._numbers = itertools.count()
        self._running: dict[int, Case] = {}
        self._to_refuse: set[int] = set()
        self._gate = ""
        """The file for which the held jobs of this batch wait."""
        self._grace_s = _GRACE_MIN_S

        (site.directory / "marks").mkdir()
        proxy.inspect = self._inspect

    def run_batch(self, cases: list[Case], kind: str | None) -> None:
        self._running = {next(self._numbers): case for case in cases}
        self._to_refuse = {number for number, case in self._running.items() if case.kind == "refused save"}
        self._gate = f"gate{min(self._running)}"
        self._grace_s = max(_GRACE_MIN_S, len(cases) // 5)
        lease_s = _SAFE_LEASE_S if kind in (None, "stop") else _LEASE_S
        self._worker = first = self._start_worker(held=len(cases) if kind else 0, lease_s=lease_s)

        if kind:
            self._lead_to_points()
            {"outage": self._outage, "stop": self._stop, "kill": self._kill, "stall": self._stall}[kind]()
        else:
            self._enqueue(list(self._running))
        self._wait_until_ended()
        # After a kill, its declaration would stay in force, and give the next batch its long lease.
        self._worker.stop()
        self._worker.destroy()

        for case in self._unfinished(cases):
            case.status = self._site.status(case.job)
            self._site.node.http("POST", "/v1/jobs/cancel", {"ids": [case.job], "running": True})
        for case in cases:
            if '"emits"' in json.dumps(case.program):
                case.output = self._site.events(case.job)
        if lease_s == _LEASE_S:
            for case in filter(check, cases):
                self._note_losses(case, first)

    def _note_losses(self, case: Case, worker: Worker) -> None:
        """Finds the runs on this worker whose lease has expired, and the last in each process that was replaced."""
        entries = [it for it in case.events("enter") if it["worker"] == worker.number]
        replaced = set(map(int, _REPLACED.findall(worker.log())))
        case.lost_turns = set({it["pid"]: it["turn"] for it in entries if it["pid"] in replaced}.values())

        leases = self._site.leases(case.job)
        for entry in entries:
            lease = [it for it in leases if it.start <= entry["time"] + _CLOCK_ERROR_S][-1]
            if lease.outcome == "lease_expired":
                case.lost_turns.add(entry["turn"])
        case.expired_leases = sum(it.outcome == "lease_expired" for it in leases)

    def _enqueue(self, numbers: list[int]) -> None:
        cases = [self._running[number] for number in numbers]
        given = [
            {"tag": _tag(number), "gate": self._gate, "kind": it.kind, "point": it.point, "program": it.program}
            for number, it in zip(numbers, cases, strict=True)
        ]
        messages = [{"payload": {"case": it}} for it in given]
        stored = self._site.node.http("POST", "/v1/topics/program/produce/batch", {"messages": messages}).json()
        for case, message in zip(cases, stored["messages"], strict=True):
            case.job = message["id"]

    def _lead_to_points(self) -> None:
        """Returns when each job is held, or has ended before its point."""
        waiting = list(self._running)

        def advance() -> bool:
            active = self._unfinished([it for it in self._running.values() if it.job and not it.events("reached")])
            if numbers := waiting[: _ACTIVE_MAX - len(active)]:
                del waiting[: len(numbers)]
                self._enqueue(numbers)
            return not active and not numbers

        self._wait_for(advance)
        assert not waiting, "the jobs before these never end"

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
        deadline = time.monotonic() + self._grace_s
        until(lambda: "is stopping" in worker.log())
        time.sleep(_GRACE_USED * self._grace_s + 0.1)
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
                self._running[number].has_refused_save = True
                refusal = _REFUSALS[number % len(_REFUSALS)]
                # The response to a settlement can have the next jobs, which would wait for their leases to expire.
                return 0 if refusal == LOSE_RESPONSE and b'"receive"' in data else refusal
        return None

    def _start_worker(self, held: int = 0, lease_s: int = _SAFE_LEASE_S) -> Worker:
        variables = {"TASKS": "{}", "ASYNC": "1" if self._style == "python-async" else ""}
        flag = f"--concurrency={held + _ACTIVE_MAX}"
        return self._site.start(flag, program="generated", lease_s=lease_s, grace_s=self._grace_s, **variables)

    def _release(self) -> None:
        (self._site.directory / self._gate).touch()

    def _mark_dead(self, worker: Worker) -> None:
        for case in self._running.values():
            case.dead_worker = worker.number

    def _wait_until_ended(self) -> None:
        def have_children_ended() -> bool:
            group = self._site.group("leaf")
            return group["depth"] == group["scheduled"]

        def have_jobs_ended() -> bool:
            # The depth is cheaper than the statuses of a whole batch.
            return not self._site.group("program")["depth"] and not self._unfinished(list(self._running.values()))

        self._wait_for(lambda: have_jobs_ended() and have_children_ended())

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
