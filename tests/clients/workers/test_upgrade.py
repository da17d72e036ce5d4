"""Three nodes of the previous release are upgraded under the load of its producer and workers, which are replaced next.

`PREVIOUS_RELEASE` names the commit of that release, and `PREVIOUS_BINARY` its broker.
"""

import os
import subprocess
from collections import Counter, defaultdict
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Cluster, Node, running

from .scripts import Scripts, fan_out, op, run, sleep, start, wait
from .sites import Site, Worker

pytestmark = [pytest.mark.long, pytest.mark.upgrade]

CHILD = [run("work", op("work", ms=20))]
SCRIPT = [
    run("first", op("work", ms=20)),
    fan_out("many", [CHILD, CHILD, [sleep("nap", 300), *CHILD]]),
    wait("many"),
    sleep("nap", 1000),
    run("middle"),
    start("one", sleep("nap", 300), *CHILD),
    wait("one"),
    run("last"),
]
PARENTS_PER_PHASE = 10


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """A checkout of the previous release, with its TypeScript client built."""
    if not os.environ.get("CI") and "PREVIOUS_RELEASE" not in os.environ:
        pytest.skip("set PREVIOUS_RELEASE and PREVIOUS_BINARY")

    directory = tmp_path_factory.mktemp("release")
    archive = ["git", "archive", os.environ["PREVIOUS_RELEASE"], "clients", "tests/clients/workers/programs"]
    files = subprocess.check_output(archive, cwd=Path(__file__).parents[3])
    subprocess.run(["tar", "-x"], input=files, cwd=directory, check=True)
    for command in (["npm", "ci", "--ignore-scripts"], ["npm", "run", "build"]):
        subprocess.run(command, cwd=directory / "clients/typescript", check=True)
    return directory


@pytest.fixture
def cluster(release, tmp_path):
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        node.binary = os.environ["PREVIOUS_BINARY"]
    with running(*cluster.nodes):
        yield cluster


class Load:
    """A producer and the workers of the previous release in `old`, and the current workers in `new`."""

    def __init__(self, old: Site, new: Site) -> None:
        self.old = old
        self.new = new
        self.producer: Worker = old.start_producer(SCRIPT)

    def lines(self, event: str) -> list[dict]:
        return self.old.records.lines(event) + self.new.records.lines(event)

    def wait_for_parents(self) -> None:
        """Waits until some parents have run from their enqueue to their result."""
        earlier = {line["job"] for line in self.lines("enqueued")}

        def count_finished() -> int:
            assert self.producer.process.poll() is None, self.producer.log()
            return sum(line["job"] not in earlier for line in self.lines("result"))

        until(lambda: count_finished() >= PARENTS_PER_PHASE, timeout_s=120)

    def count_resumes(self) -> Counter[tuple[str, str]]:
        """How often a worker of one release has resumed a job after a worker of the same or the other one."""
        runs = defaultdict(list)
        for release, site in {"old": self.old, "new": self.new}.items():
            for line in site.records.lines("enter"):
                runs[line["job"]].append((line["time"], release))
        return Counter((a, b) for job in runs.values() for (_, a), (_, b) in pairwise(sorted(job)))

    def finish(self) -> None:
        self.old.open_gate()
        assert self.producer.process.wait(120) == 0, self.producer.log()


def broker_of(node: Node) -> dict:
    return node.http("GET", "/v1/broker").json()


def upgrade(cluster: Cluster, node: Node, load: Load) -> None:
    node.stop()
    load.wait_for_parents()

    node.binary = os.environ["MORTARMQ_BINARY"]
    cluster.heal()
    load.wait_for_parents()

    def has_caught_up() -> bool:
        peers = [peer["replication"] for peer in broker_of(cluster.leader())["peers"]]
        return all(peer["state"] == "current" and peer["lag_entries"] < 10 for peer in peers)

    until(has_caught_up)


def check_jobs(load: Load) -> int:
    """Each call of a step returns another token, so a result can match only one call. Returns the number of parents."""
    calls = Counter((line["job"], line["name"]) for line in load.lines("step"))
    assert not [step for step, count in calls.items() if count > 1], "these steps have run again"

    tokens = {}
    for line in load.lines("saved"):
        assert tokens.setdefault((line["job"], line["name"]), line["value"]) == line["value"], line

    results = {line["job"]: line["outputs"] for line in load.lines("result")}
    assert results.keys() == {line["job"] for line in load.lines("enqueued")}
    for job, (first, many, many_outputs, _, middle, one, one_outputs, last) in results.items():
        assert [first, middle, last] == [tokens[job, name] for name in ("first", "middle", "last")]
        assert [it[-1] for it in [*many_outputs, one_outputs]] == [tokens[child, "work"] for child in [*many, one]]

    parents = len(results)
    assert load.new.node.balance("parent") == {"produced": parents, "delivered": parents}
    assert load.new.node.balance("child") == {"produced": parents * 4, "delivered": parents * 4}
    return parents


@pytest.mark.timeout(1500)
def test_brokers_and_then_workers_are_upgraded(style, tmp_path, cluster, release):
    language = style.removesuffix("-async")
    urls = ",".join(node.url for node in cluster.nodes)
    with (
        closing(Site(language, tmp_path / "old", cluster.nodes[0], urls, release=release)) as old,
        closing(Site(language, tmp_path / "new", cluster.nodes[0], urls)) as new,
    ):
        old_workers = [Scripts(old, style).serve() for _ in range(2)]
        load = Load(old, new)
        load.wait_for_parents()

        old_version = broker_of(cluster.leader())["apply_version"]
        for node in [*cluster.followers(), cluster.leader()]:
            assert broker_of(cluster.leader())["apply_version"] == old_version
            upgrade(cluster, node, load)

        until(lambda: all(it["apply_version"] == it["apply_version_max"] for it in map(broker_of, cluster.nodes)))
        load.wait_for_parents()

        Scripts(new, style).serve()
        assert old_workers[0].stop() == 0
        until(lambda: min(load.count_resumes()[it] for it in [("old", "new"), ("new", "old")]) >= 30, timeout_s=120)
        assert old_workers[1].stop() == 0
        load.wait_for_parents()

        load.finish()
        versions = f"apply_version {old_version} to {broker_of(cluster.leader())['apply_version']}"
        print(f"{check_jobs(load)} parents, {versions}, resumes: {dict(load.count_resumes())}")
