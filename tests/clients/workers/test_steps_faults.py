"""Steps on three nodes, while workers and nodes are killed, the network is cut and topics move; and steps at scale.

`WORKER_SEEDS=7` or `WORKER_SEEDS=100..200` chooses the seeds of the faults.
"""

import os
import random
import signal
import statistics
import time
from collections import Counter, defaultdict
from contextlib import closing, suppress

import pytest

from harness import until
from harness.nodes import Cluster, running
from harness.proxy import Proxy, proxy_to

from .scripts import HOUR_MS, Scripts, fan_out, hold, op, run, sleep, start, wait
from .sites import Site, seeds_in

CHILDREN = 8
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

    def __init__(self, steps: Scripts, cluster: Cluster, proxy: Proxy, seed: int) -> None:
        self._steps = steps
        self._cluster = cluster
        self._proxy = proxy
        self._rng = random.Random(seed)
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
        return self._steps.serve("--concurrency=16", lease_s=LEASE_S)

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


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("seed", seeds_in("WORKER_SEEDS") or [1])
@pytest.mark.parametrize(
    ("parents", "plan"),
    [(30, QUICK_FAULTS), pytest.param(2000, FAULTS * 5, marks=pytest.mark.long)],
    ids=["30", "2000"],
)
def test_every_parent_is_right_through_faults(style, tmp_path, cluster, parents, plan, seed):
    cluster.add_shard()
    with (
        proxy_to(*(node.ports["http"] for node in cluster.nodes)) as proxy,
        closing(Site(style.removesuffix("-async"), tmp_path / "site", cluster.nodes[0], proxy.endpoint)) as site,
    ):
        steps = Scripts(site, style)
        steps.tasks = {name: {"max_attempts": 0} for name in steps.tasks}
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
