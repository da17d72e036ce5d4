"""Carries out a plan against a real node, and collects its history."""

import heapq
import itertools
import os
import random
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException

from harness import until
from harness.nodes import request
from harness.proxy import Proxy

from .history import Fate, Fault, History
from .plan import GRACE_S, LEASE_S, UNTIMED, Event, Job, Plan
from .sites import ENDED, Site, Worker, is_alive

_STEP_S = 0.02
_PROBE_INTERVAL_S = 0.1
_STALL_S = 0.5
"""If a round of the probe takes this long, the machine is too busy for leases and timeouts as short as the app's."""
_TIMEOUT_S = 45
"""How long the search waits without a fault and without a new attempt. A quiet machine needs a few seconds."""


class Search:
    def __init__(self, site: Site, proxy: Proxy, plan: Plan, seed: int) -> None:
        self._site = site
        self._proxy = proxy
        self._plan = plan
        self._rng = random.Random(seed)
        self._history = History(plan, time.monotonic())

        self._agenda: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._outage: Fault | None = None
        self._expected_statuses: dict[Worker, int] = {}
        self._last_alive: dict[int, float] = {}
        self._is_over = threading.Event()

    def run(self) -> History:
        self._site.create_topic("probe")
        threading.Thread(target=self._watch_for_stalls, daemon=True).start()
        try:
            self._start_worker()
            self._history.start = time.monotonic()
            for job in self._plan.jobs:
                self._after(job.at, partial(self._enqueue, job))
            for burst in self._plan.bursts:
                self._after(burst[0].at, partial(self._enqueue_burst, burst))
            for event in self._plan.events:
                self._after(event.at, partial(self._cause, event))

            # The first rule reports the jobs that have not ended.
            if self._wait(self._have_jobs_ended):
                self._check_slots()
            self._check_exits()
        finally:
            self._is_over.set()
        return self._collect()

    # The loop

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._agenda, (time.monotonic() + seconds, next(self._order), action))

    def _wait(self, condition: Callable[[], bool]) -> bool:
        """Follows the agenda until the condition holds. Returns false if nothing makes progress."""
        start = time.monotonic()
        while True:
            now = time.monotonic()
            while self._agenda and self._agenda[0][0] <= now:
                heapq.heappop(self._agenda)[2]()
            self._watch_processes()

            if not self._outage and condition():
                return True
            if now > max(start, self._last_progress()) + _TIMEOUT_S:
                return False
            time.sleep(_STEP_S)

    def _last_progress(self) -> float:
        """Only the first run of an attempt counts, because a job could be released forever."""
        starts = {(run.job, run.attempt): run.started for run in reversed(self._site.records.runs())}
        ends = [fault.end for fault in self._history.faults if fault.kind != "stall"]
        return max([0, *starts.values(), *ends])

    def _watch_processes(self) -> None:
        now = time.monotonic()
        for pid in {run.pid for run in self._site.records.runs() if "end" not in run.events}:
            if is_alive(pid):
                self._last_alive[pid] = now

        # An exit is reported at the end. Until then the search acts as systemd would, to judge the other rules too.
        if self._worker not in self._expected_statuses and self._worker.process.poll() is not None and not self._outage:
            self._launch_worker()

    def _watch_for_stalls(self) -> None:
        before = time.monotonic()
        while not self._is_over.wait(_PROBE_INTERVAL_S):
            # A publish waits for the broker and its disk, as a renewal does. It fails in an outage.
            with suppress(OSError, HTTPException, AssertionError):
                self._site.enqueue("probe", "work")

            now = time.monotonic()
            if now - before > _STALL_S:
                self._history.faults.append(Fault("stall", before, now))
            before = now

    # Jobs

    def _enqueue(self, job: Job, delay_ms: int = 0) -> str | None:
        if not self._site.node.process:
            return self._after(0.1, partial(self._enqueue, job))

        job_id = self._site.enqueue(job.task, delay_ms=delay_ms, **self._arguments_of(job))
        self._history.fates[job_id] = Fate(job)
        if job.cancel_after is not None:
            self._cancel(job_id, job.cancel_after)
        return job_id

    def _enqueue_burst(self, jobs: list[Job]) -> None:
        if not self._site.node.process:
            self._after(0.1, partial(self._enqueue_burst, jobs))
            return

        ids = self._site.enqueue_each(jobs[0].task, [self._arguments_of(job) for job in jobs])
        self._history.fates |= {job_id: Fate(job) for job_id, job in zip(ids, jobs, strict=True)}

    def _arguments_of(self, job: Job) -> dict:
        """Also enqueues the job that this one waits for."""
        arguments = {"does": job.does, "ms": job.ms, "variant": job.variant}
        if job.does == "wait":
            arguments["other"] = self._enqueue(Job(job.at, job.task, "work"), delay_ms=700)
        return arguments

    def _cancel(self, job_id: str, after: float) -> None:
        runs = self._site.records.runs(job_id)
        if not runs or time.monotonic() < runs[0].started + after or not self._site.node.process:
            if self._history.fates[job_id].status.get("state_name") not in ENDED:
                self._after(_STEP_S, partial(self._cancel, job_id, after))
            return

        target = f"/v1/jobs/{job_id}/cancel?group=default&running=true"
        response = request(self._site.node.ports["http"], "POST", target, headers={"X-Narad-Client": "search"})
        assert response.status in (200, 409), response.body
        self._history.fates[job_id].is_canceled = response.status == 200

    def _have_jobs_ended(self) -> bool:
        for job_id, fate in self._history.fates.items():
            if fate.status.get("state_name") not in ENDED:
                fate.status = self._site.status(job_id)
                if fate.status["state_name"] not in ENDED:
                    return False
        return not self._agenda

    # Events

    @property
    def _worker(self) -> Worker:
        return self._site.workers[-1]

    def _launch_worker(self) -> Worker:
        return self._site.launch(*self._plan.flags(), grace_s=GRACE_S, lease_s=LEASE_S, BRIEF_TASKS="1")

    def _start_worker(self) -> None:
        """A worker may fail if the broker is unreachable at its start, so no outage begins before it serves."""
        self._launch_worker().wait_until_started(self._plan.processes)

    def _cause(self, event: Event) -> None:
        if self._outage and event.kind != "kill child":
            return self._after(0.1, partial(self._cause, event))

        fault = Fault(event.kind, time.monotonic(), float("inf"))
        self._history.faults.append(fault)
        if event.kind == "kill child":
            self._kill_child(fault)
        elif event.kind == "broker outage" or event.kind.startswith("proxy"):
            self._begin_outage(fault, event.seconds)
        else:
            self._replace_worker(fault)
        return None

    def _kill_child(self, fault: Fault) -> None:
        """Chooses one that has run a job, because the end of a first process before it serves ends the command."""
        served = {run.pid for run in self._site.records.runs()} - {self._worker.process.pid}
        if children := sorted(served.intersection(self._worker.pids())):
            fault.pid = self._rng.choice(children)
            with suppress(ProcessLookupError):
                os.kill(fault.pid, signal.SIGKILL)
        fault.end = time.monotonic()

    def _replace_worker(self, fault: Fault) -> None:
        """The new worker starts at once, as in a rolling deploy."""
        process = self._worker.process
        fault.pid = process.pid
        if process.poll() is None:
            number = signal.SIGKILL if fault.kind == "kill parent" else signal.SIGTERM
            self._expected_statuses[self._worker] = -number if number == signal.SIGKILL else 0
            (os.killpg if fault.kind == "sigterm to the group" else os.kill)(process.pid, number)

        self._start_worker()
        # The broker can still grant a lease to the dead worker's poll, until it sees that the connection is closed.
        fault.end = time.monotonic()

    def _begin_outage(self, fault: Fault, seconds: float) -> None:
        self._outage = fault
        if fault.kind == "broker outage":
            self._site.node.kill()
        else:
            self._proxy.error_status = int(fault.kind.split()[1])
        self._after(seconds, self._end_outage)

    def _end_outage(self) -> None:
        self._proxy.error_status = None
        if not self._site.node.process:
            self._site.node.start()
            until(self._site.node.is_ready)

        self._outage.end = time.monotonic()
        self._outage = None

    # The fourth rule: a worker either takes jobs or has exited.

    def _check_slots(self) -> None:
        """The worker must fill every slot. A lost slot fails this, and so does a canceled job that still runs."""
        problems = self._history.worker_problems
        if not self._wait(lambda: all(it.process.poll() is not None for it in self._site.workers[:-1])):
            return

        held = [self._enqueue(Job(0, UNTIMED[index % 2], "hold")) for index in range(self._plan.slots)]

        def count_running() -> int:
            runs = self._site.records.runs()
            return len({run.job for run in runs if run.job in held and "end" not in run.events and is_alive(run.pid)})

        if not self._wait(lambda: count_running() == len(held)):
            problems.append(f"worker {self._worker.number} is alive, but fills {count_running()} of {len(held)} slots")
        self._site.open_gate()
        self._wait(self._have_jobs_ended)

    def _check_exits(self) -> None:
        problems = self._history.worker_problems
        self._agenda.clear()
        self._expected_statuses[self._worker] = 0
        self._worker.process.terminate()
        self._wait(lambda: all(it.process.poll() is not None and not it.pids() for it in self._site.workers))

        for worker in self._site.workers:
            status = worker.process.poll()
            if status is None:
                problems.append(f"worker {worker.number} has not exited after SIGTERM")
            elif worker not in self._expected_statuses:
                problems.append(f"worker {worker.number} exited by itself, with {status}")
            elif status != self._expected_statuses[worker]:
                problems.append(f"worker {worker.number} exited with {status} after its signal")
            if status is not None and (orphans := worker.pids()):
                problems.append(f"worker {worker.number} has left the orphans {orphans}")

    # The history

    def _collect(self) -> History:
        history = self._history
        for job_id, fate in history.fates.items():
            fate.status = self._site.status(job_id)
            fate.leases = self._site.leases(job_id)

        history.runs = self._site.records.runs()
        for run in history.runs:
            # A frozen job records nothing, but cannot end before its process.
            if history.fates[run.job].job.does == "freeze" and "end" not in run.events:
                run.last_seen = max(run.last_seen, self._last_alive.get(run.pid, 0))
        return history
