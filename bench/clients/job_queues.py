"""Prints the jobs per second of both clients beside those of BullMQ and Dramatiq, all with their default options.

The other two use a Redis that also syncs every write. The sides take turns, and each figure has a new server and a new
program. `load.py` and `load.mjs` take a queue, its server's port, an action, its concurrency and a number of jobs. They
print a line after the first fifth of these jobs, which warms them up, and another at the end.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from harness.nodes import Node, running
from harness.redis import running_redis

ROUNDS = 3
HERE = Path(__file__).parent
PROGRAMS = {"TypeScript": ["node", str(HERE / "load.mjs")], "Python": [sys.executable, str(HERE / "load.py")]}
PEERS = {"TypeScript": "BullMQ", "Python": "Dramatiq"}


class Load(NamedTuple):
    language: str
    action: str
    concurrency: int
    jobs: int


LOADS = [
    Load("TypeScript", "enqueue", 1, 3_000),
    Load("TypeScript", "enqueue", 64, 32_000),
    Load("TypeScript", "work", 1, 2_500),
    Load("TypeScript", "work", 10, 10_000),
    Load("TypeScript", "work", 100, 20_000),
    Load("Python", "enqueue", 1, 2_500),
    Load("Python", "enqueue", 8, 5_000),
    Load("Python", "work", 1, 1_000),
    Load("Python", "work", 8, 4_000),
]


@contextmanager
def running_broker() -> Iterator[int]:
    with tempfile.TemporaryDirectory() as directory, running(node := Node(Path(directory))):
        yield node.ports["http"]


def measure(load: Load, queue: str) -> float:
    with running_broker() if queue.startswith("MortarMQ") else running_redis() as port:
        command = [*PROGRAMS[load.language], queue, str(port), load.action, str(load.concurrency), str(load.jobs)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
            assert program.stdout
            times = [time.perf_counter() for _ in program.stdout]

    assert program.returncode == 0
    warm_at, done_at = times
    return (load.jobs - load.jobs // 5) / (done_at - warm_at)


def main() -> None:
    print("| Client | Load | Jobs/s | Beside | Its jobs/s | Ratio |\n|---|---|--:|---|--:|--:|")
    for load in LOADS:
        peer = PEERS[load.language]
        rounds = [(measure(load, "MortarMQ"), measure(load, peer)) for _ in range(ROUNDS)]
        ours, theirs = map(statistics.median, zip(*rounds, strict=True))
        name = f"{load.action}, {load.concurrency} at a time"
        print(f"| {load.language} | {name} | {ours:,.0f} | {peer} | {theirs:,.0f} | {ours / theirs:.1f} |", flush=True)


if __name__ == "__main__":
    main()
