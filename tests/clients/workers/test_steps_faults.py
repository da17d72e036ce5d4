"""Steps, signals and output on three nodes, through kills, cuts of the network and moves; and steps at scale.

`WORKER_SEEDS=7` or `WORKER_SEEDS=100..200` chooses the seeds of the faults.
"""

import os
import random
import signal
import statistics
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from typing import NamedTuple

import pytest

from harness import until
from harness.nodes import Cluster, request, running
from harness.proxy import Proxy, proxy_to

from .scripts import HOUR_MS, JSON, Scripts, fan_out, hold, op, receive, run, shown, sleep, start, wait
from .sites import Site, Worker, seeds_in

CHILDREN = 8
SIGNALS_PER_FAULT = 625
SPEAKERS_PER_FAULT = 20
LEASE_S = 3
QUICK_FAULTS = ["kill worker", "kill leader", "lose responses"]
FAULTS = [*QUICK_FAULTS, "kill process", "stop worker", "kill follower", "cut", "move"]


@pytest.fixture
def cluster(tmp_path):
    with running(*(cluster := Cluster(tmp_path)).nodes):
        yield cluster


def script_of(parent: int) -> list[dict]:
    children = [[op("work", ms=5), run("work", value=[parent, it])] for it in range(CHILDREN - 1)]
    return [
        run("first", op("work", ms=20)),
        fan_out("many", children),
        wait("many"),
        sleep("nap", 100),
        op("together", script=[run("left"), run("right")]),
        start("one", run("work", value=[parent, CHILDREN - 1])),
        wait("one"),
        run("last"),
    ]


class Faults:
    """Two workers, whose requests are spread over all nodes."""

    def __init__(self, steps: Scripts, cluster: Cluster, proxy: Proxy, seed: int, grace_s: int = 25) -> None:
        self._steps = steps
        self._cluster = cluster
        self._proxy = proxy
        self._rng = random.Random(seed)
        self._grace_s = grace_s
        self._workers = [self._serve(), self._serve()]

    def cause(self, fault: str) -> None:
        self._rng.shuffle(self._workers)
        getattr(self, "_" + fault.replace(" ", "_"))()
        for node in self._cluster.nodes:
            if not node.process:
                node.start()
        # A debug build on a busy machine takes long to replay the journal of the large run.
        until(lambda: all(node.is_ready() for node in self._cluster.nodes), timeout_s=300)

    def _serve(self):
        return self._steps.serve("--concurrency=16", lease_s=LEASE_S, grace_s=self._grace_s)

    def _kill_worker(self) -> None:
        self._workers.pop().destroy()
        self._workers.append(self._serve())

    def _kill_process(self) -> None:
        worker = self._workers[0]
        for pid in {it["pid"] for it in self._steps.site.records.lines("enter")}.intersection(worker.pids()):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def _stop_worker(self) -> None:
        assert self._workers.pop().stop() == 0
        self._workers.append(self._serve())

    def _kill_leader(self) -> None:
        self._cluster.leader().kill()
        self._cluster.leader()

    def _kill_follower(self) -> None:
        self._rng.choice(self._cluster.followers()).kill()

    def _cut(self) -> None:
        self._proxy.inspect = lambda data: 0
        time.sleep(self._rng.choice([0.5, LEASE_S + 0.5]))
        self._proxy.inspect = lambda data: None

    def _lose_responses(self) -> None:
        for _ in range(20):
            self._proxy.drop_response.set()
            time.sleep(0.02)
        self._proxy.drop_response.clear()

    def _move(self) -> None:
        self._cluster.move(self._rng.choice(["parent", "child"]))


def check_no_step_runs_after_its_save(steps: Scripts) -> Counter[tuple[str, str]]:
    """Also checks that every run has got the same value. Returns how often the functions of steps were called."""
    values, saved_at, calls = defaultdict(set), {}, Counter()
    for line in sorted(steps.site.records.lines("step", "saved"), key=lambda it: it["time"]):
        step = (line["job"], line["name"])
        if line["event"] == "saved":
            values[step].add(str(line["value"]))
            saved_at.setdefault(step, line["time"])
        else:
            assert step not in saved_at, f"{step} ran again {line['time'] - saved_at[step]:.3f} s after its save"
            calls[step] += 1

    assert not {step: seen for step, seen in values.items() if len(seen) > 1}
    return calls


@pytest.fixture
def spread(style, tmp_path, cluster):
    """The app on two shards, and the proxy that spreads its requests over the nodes."""
    cluster.add_shard()
    with (
        proxy_to(*(node.ports["http"] for node in cluster.nodes)) as proxy,
        closing(Site(style.removesuffix("-async"), tmp_path / "site", cluster.nodes[0], proxy.endpoint)) as site,
    ):
        steps = Scripts(site, style)
        steps.tasks = {name: {"max_attempts": 0} for name in steps.tasks}
        yield steps, proxy


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("seed", seeds_in("WORKER_SEEDS") or [1])
@pytest.mark.parametrize(
    ("parents", "plan"),
    [(30, QUICK_FAULTS), pytest.param(2000, FAULTS * 5, marks=pytest.mark.long)],
    ids=["30", "2000"],
)
def test_every_parent_is_right_through_faults(spread, cluster, parents, plan, seed):
    steps, proxy = spread
    site = steps.site
    faults = Faults(steps, cluster, proxy, seed)

    jobs: list[str] = []
    for fault in random.Random(seed).sample(plan, len(plan)):
        numbers = range(len(jobs), len(jobs) + parents // len(plan))
        jobs.extend(steps.enqueue_all(list(map(script_of, numbers))))
        # The fault comes while the new parents are at different steps.
        until(lambda: steps.lines("saved", jobs[-1]), timeout_s=300, interval_s=0.01)
        faults.cause(fault)

    until(lambda: not site.group("parent")["depth"], timeout_s=900, interval_s=1)
    for number, job in enumerate(jobs):
        _, _, many, _, _, _, one, _ = steps.result(job)
        assert [outputs[-1] for outputs in [*many, one]] == [[number, it] for it in range(CHILDREN)]

    calls = check_no_step_runs_after_its_save(steps)
    assert len(calls) == parents * (4 + CHILDREN)
    assert site.node.balance("parent") == {"produced": parents, "delivered": parents}
    assert site.node.balance("child") == {"produced": parents * CHILDREN, "delivered": parents * CHILDREN}
    print(f"{parents} parents, {len(plan)} faults, {calls.total() - len(calls)} repeats of unsaved steps")


class Sent(NamedTuple):
    job: str
    value: int
    confirmed_at: float
    response: dict


def send_signal(cluster: Cluster, job: str, value: int, at: float) -> Sent:
    """Repeats a signal on random nodes until one answers it."""

    def send() -> dict | None:
        with suppress(OSError, HTTPException):
            port = random.choice(cluster.nodes).ports["http"]
            response = request(port, "POST", f"/v1/jobs/{job}/signals/go", b"%d" % value, JSON)
            if response.status in (200, 409):
                return response.json()
            assert response.status >= 500 or response.status == 429, response.body
        return None

    time.sleep(max(0, at - time.monotonic()))
    response = until(send, timeout_s=300)
    return Sent(job, value, time.monotonic(), response)


@pytest.mark.long
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("seed", seeds_in("WORKER_SEEDS") or [1])
def test_every_signal_wakes_its_job_through_faults(spread, cluster, seed):
    """Each job has one wait without a timeout, so nothing else can make up for a lost wake."""
    steps, proxy = spread
    faults, rng = Faults(steps, cluster, proxy, seed), random.Random(seed)
    idle = steps.enqueue_all([[receive("go")]] * 20)
    for job in idle:
        steps.wait_until_suspended(job)

    sent: list[Sent] = []
    for fault in rng.sample(FAULTS * 2, len(FAULTS) * 2):
        scripts = [[op("work", ms=rng.randrange(60)), receive("go"), run("last")] for _ in range(SIGNALS_PER_FAULT)]
        jobs, now = steps.enqueue_all(scripts, delay_ms=300), time.monotonic()
        # A quarter of the jobs get a rival signal at nearly the same moment.
        moments = [(now + rng.uniform(0, 5), job, 0) for job in jobs]
        moments += [(at + rng.uniform(-0.01, 0.01), job, 1) for at, job, _ in moments[::4]]

        with ThreadPoolExecutor(16) as threads:
            sends = [threads.submit(send_signal, cluster, job, value, at) for at, job, value in sorted(moments)]
            time.sleep(rng.uniform(0, 3))
            faults.cause(fault)
        sent += [it.result() for it in sends]
        until(lambda: steps.site.group("parent")["depth"] == len(idle), timeout_s=120, interval_s=0.2)

    by_job = defaultdict(list)
    for it in sent:
        by_job[it.job].append(it)
    for job, sends in by_job.items():
        (winner,) = (it for it in sends if it.response.get("accepted"))
        assert steps.result(job)[1] == winner.value
        assert all(it.response.get("value") == winner.value or it.response["state_name"] == "done" for it in sends)

    entries = defaultdict(list)
    for line in steps.site.records.lines("enter"):
        entries[line["job"]].append(line["time"])
    early = sum(sends[0].confirmed_at < entries[job][0] for job, sends in by_job.items())
    resumed = sum(len(entries[job]) > 1 for job in by_job)
    print(f"{len(sent)} signals to {len(by_job)} jobs: {early} got theirs before they began, and {resumed} resumed")
    assert min(early, resumed) > len(by_job) / 20

    assert [len(entries[job]) for job in idle] == [1] * len(idle), "a waiting job has run"
    for job in idle:
        steps.signal(job, "go", 1)
        assert steps.result(job) == [1]


@pytest.mark.long
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("seed", seeds_in("WORKER_SEEDS") or [1])
def test_a_reader_shows_the_saved_text_through_faults(spread, cluster, seed):
    """The reader is killed too, and resumes from the last id that it has recorded."""
    steps, proxy = spread
    site, faults, rng = steps.site, Faults(steps, cluster, proxy, seed, grace_s=1), random.Random(seed)
    seen: dict[str, list[dict]] = {}
    canceled: dict[str, list[dict]] = {}

    def speak(name: str, words: int) -> dict:
        return op("speak", name=name, words=words, ms=20)

    def collect() -> None:
        for line in site.records.take("event"):
            seen[line["job"]].append(line)

    def follow(jobs: list[str]) -> Worker:
        collect()
        return steps.follow({job: seen[job][-1]["id"] if seen[job] else None for job in jobs})

    for fault in rng.sample(FAULTS * 2, len(FAULTS) * 2):
        scripts = [
            [speak("a", rng.randrange(1, 80)), sleep("nap", 20), op("together", script=[speak(it, 50) for it in "bc"])]
            for _ in range(SPEAKERS_PER_FAULT)
        ]
        endless, *_ = jobs = steps.enqueue_all([[speak("a", 100_000)], *scripts])
        seen |= {job: [] for job in jobs}
        reader = follow(jobs)
        time.sleep(rng.uniform(0.5, 2))
        faults.cause(fault)

        time.sleep(rng.uniform(0, 0.5))
        assert reader.process.poll() is None, reader.log()
        reader.destroy()
        assert "Traceback" not in reader.log()
        reader = follow(jobs)
        steps.change(endless, "cancel?running=true")
        canceled[endless] = site.events(endless)
        assert reader.process.wait(300) == 0, reader.log()
    collect()

    def essence(events: list[dict]) -> list[tuple]:
        return [(it["id"], it["type"], it.get("step"), it.get("value")) for it in events]

    for job, events in seen.items():
        assert essence(events) == essence(site.events(job))
        if job in canceled:
            assert essence(events) == essence(canceled[job])
        else:
            a, _, (b, c) = steps.result(job)
            assert {step: "".join(words) for step, words in shown(events).items()} == {"a": a, "b": b, "c": c}

    kinds = Counter(event["type"] for events in seen.values() for event in events)
    print(f"{len(seen)} jobs, with the events {dict(kinds)}")
    assert kinds["reset"] > SPEAKERS_PER_FAULT


@pytest.mark.long
def test_a_wait_outlives_a_failover(style, tmp_path, cluster):
    """Guarantee 4. The leader takes the postponement, and is killed."""
    leader, other = cluster.leader(), cluster.followers()[0]
    with closing(Site(style.removesuffix("-async"), tmp_path / "site", other, leader.url)) as site:
        steps = Scripts(site, style)
        worker = steps.serve()
        job = steps.enqueue(start("one", delay_ms=HOUR_MS), wait("one"))
        steps.wait_until_suspended(job)
        worker.destroy()
        leader.kill()
        cluster.leader()

        steps.serve(MORTARMQ_URL=other.url)
        (child,) = steps.saved(job)["one"]["ids"]
        steps.change(child, "reschedule?delay_ms=0")
        steps.result(job)
        assert steps.lines("enter", job)[1]["time"] < steps.lines("leave", child)[0]["time"] + 1


@pytest.mark.long
@pytest.mark.timeout(1500)
def test_waiting_parents_hold_no_slot_or_connection(steps, proxy):
    parents, slots = 10_000, 8
    steps.serve(f"--concurrency={slots}")
    child = steps.enqueue(task="child", delay_ms=HOUR_MS)

    def count_started() -> int:
        return len({it["job"] for it in steps.site.records.lines("middleware")})

    for batch in range(10):
        steps.enqueue_all([[op("wait", name="ended", ids=[child])]] * 1000)
        until(lambda batch=batch: count_started() == (batch + 1) * 1000, timeout_s=300, interval_s=1)

    holders = steps.enqueue_all([[hold()]] * slots, task="child")
    for job in holders:
        steps.wait_until_held(job)
    until(lambda: steps.site.group("parent")["in_flight"] == 0)
    assert steps.site.group("parent")["depth"] == parents
    # The dispatcher's lanes and the declarer have connections of their own.
    assert proxy.connections_max <= slots + 8

    steps.open()
    steps.change(child, "reschedule?delay_ms=0")
    until(lambda: steps.site.group("parent")["delivered"] == parents, timeout_s=600, interval_s=1)


@pytest.mark.long
def test_a_parent_resumes_soon_after_its_last_child(steps):
    """It prints the delay, which should be below 50 ms. The bound also holds for a debug build on a busy machine."""
    steps.serve()
    delays = []
    for _ in range(50):
        job = steps.enqueue(fan_out("all", [[op("work", ms=50 * it)] for it in range(1, 4)]), wait("all"))
        ids, _ = steps.result(job)
        ended_at = max(steps.lines("leave", child)[0]["time"] for child in ids)
        delays.append(steps.lines("enter", job)[-1]["time"] - ended_at)

    print(f"median {statistics.median(delays) * 1000:.1f} ms, maximum {max(delays) * 1000:.1f} ms")
    assert statistics.median(delays) < 0.25
