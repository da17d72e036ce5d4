"""Compares the wire protocol rates of two builds, for connections on the leader and on a follower of three nodes.

The builds take turns, each on a new cluster. The build under test generates the load for both.
"""

import argparse
import os
import tempfile
from collections import defaultdict
from pathlib import Path

from harness.nodes import Cluster, running
from harness.rates import print_ratios

# The share of the baseline's rate that a change should keep.
TARGETS = {"leader": 0.97, "follower": 0.90}


def measure(binary: str, role: str, bench_flags: list[str]) -> dict[str, float]:
    """Returns the rate of each phase."""
    os.sync()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        for node in cluster.nodes:
            node.binary = binary

        with running(*cluster.nodes):
            leader = cluster.leader()
            node = leader if role == "leader" else cluster.followers()[0]
            rows = node.rows("bench", "--server", node.address("client"), "--phase", "publish", "consume", *bench_flags)
            assert cluster.leader() is leader, "leadership moved during the measurement"

    return {row["phase"]: float(row["per_s"]) for row in rows}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other flags go to `mortarmq bench`.")
    parser.add_argument("baseline", help="absolute path of the other build")
    parser.add_argument("--rounds", type=int, default=10)
    arguments, bench_flags = parser.parse_known_args()
    if arguments.rounds < 2:
        parser.error("a standard error needs at least 2 rounds")

    builds = [("baseline", arguments.baseline), ("this", os.environ["MORTARMQ_BINARY"])]
    for role, target in TARGETS.items():
        phases: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        for _ in range(arguments.rounds):
            for name, binary in builds:
                for phase, rate in measure(binary, role, bench_flags).items():
                    phases[phase][name].append(rate)
            builds.reverse()

        for phase, rates in phases.items():
            print(f"{phase} on the {role} (target {target:.2f})")
            print_ratios(rates, "baseline", digits=2)


if __name__ == "__main__":
    main()
