"""Measures what a backup and a joining node cost the producers of a three-node cluster with a backlog.

Each round measures the publish rate undisturbed, during a first backup, and while a fourth node catches up.
"""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from harness import until
from harness.nodes import Cluster, Node, running
from harness.rates import print_ratios

BACKLOG_MIB = 768
ROUNDS = 5
SECONDS = 4


def fill(leader: Node) -> None:
    leader.rows("topics", "create", "backlog")
    for _ in range(BACKLOG_MIB * 2):
        leader.http("POST", "/v1/topics/backlog/produce", os.urandom(512 * 1024))


def publish_rate(leader: Node) -> float:
    (row,) = leader.rows("bench", "--server", leader.address("client"), "--phase", "publish", f"--seconds={SECONDS}")
    return float(row["per_s"])


@contextmanager
def backing_up(leader: Node, directory: Path) -> Iterator[None]:
    command = [os.environ["MORTARMQ_BINARY"], "backup", str(directory), "--admin", leader.address("admin")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as backup:
        until(lambda: any(directory.rglob("*.*")))
        yield
        assert backup.poll() is None, "the backup ended before the measurement"
        backup.kill()
    shutil.rmtree(directory)


@contextmanager
def catching_up(leader: Node, directory: Path, node_id: int) -> Iterator[None]:
    node = Node(directory, node_id=node_id, join=True, peer_secret=leader.config["peer_secret"])
    peer, client = node.address("peer"), node.address("client")
    node.config["peers"] = [*leader.config["peers"], {"id": node_id, "peer": peer, "client": client}]
    node.start()
    try:
        leader.rows("members", "add", str(node_id), "--peer", peer, "--client", client, "--force", "--no-wait")
        until(lambda: "copying" in leader.cli("members", "list").stderr)
        yield
        assert "copying" in leader.cli("members", "list").stderr, "the node caught up before the measurement ended"
        leader.rows("members", "remove", str(node_id))
    finally:
        node.kill()
    shutil.rmtree(directory)


def main() -> None:
    rates: dict[str, list[float]] = {"baseline": [], "backup": [], "catch-up": []}
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        with running(*cluster.nodes):
            leader = cluster.leader()
            fill(leader)
            for number in range(ROUNDS):
                activities: dict[str, AbstractContextManager[None]] = {
                    "baseline": nullcontext(),
                    "backup": backing_up(leader, Path(directory, "backup")),
                    "catch-up": catching_up(leader, Path(directory, "new"), 3 + number),
                }
                for name, activity in activities.items():
                    # Lets the nodes finish writing and deleting the data of the last measurement.
                    time.sleep(2)
                    with activity:
                        rates[name].append(publish_rate(leader))
    print_ratios(rates, "baseline", digits=2)


if __name__ == "__main__":
    main()
