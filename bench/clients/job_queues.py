"""Prints the jobs per second of tasks beside those of BullMQ and Dramatiq, all with their default options.

The other two use a Redis that also syncs every write. The sides take turns, and each figure has a new server and a new
program. `load.py` and `load.mjs` take a queue, its server's port, an action, its size and the seconds to measure. They
print the number of finished jobs when they have warmed up, and again at the end.

docs/internals/benchmarking.md describes the loads.
"""

import argparse
import functools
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

HERE = Path(__file__).parent
PROGRAMS = {"TypeScript": ["node", str(HERE / "load.mjs")], "Python": [sys.executable, str(HERE / "load.py")]}
PEERS = {"TypeScript": "BullMQ", "Python": "Dramatiq"}
OURS = "MortarMQ"
ROWS = {
    "TypeScript": [
        *["enqueue 1", "enqueue 64", "work 1", "work 10", "middleware 10", "work 100", "spread 10"],
        *["ordered 10", "ordered 100", "result 1", "result 64", "flows 100", "steps 1000"],
    ],
    "Python": ["enqueue 1", "enqueue 8", "work 1", "work 8", "middleware 8", "spread 8", "ordered 8", "steps 1000"],
}


class Load(NamedTuple):
    language: str
    queue: str
    action: str
    size: int

    def compared(self) -> Load:
        if self.action == "steps":
            return self._replace(size=self.size // 10)
        if self.action == "ordered":
            return self._replace(action="work")
        return self._replace(queue=PEERS[self.language], action="work" if self.action == "middleware" else self.action)


class Figures(NamedTuple):
    per_second: float
    client_us: float
    """The CPU time of a job in the program."""
    server_us: float

    def __str__(self) -> str:
        return f"{self.per_second:,.0f} | {self.client_us:,.0f} + {self.server_us:,.0f}"


def cpu_seconds(pid: int) -> float:
    # The id of the clock is that of `clock_getcpuclockid` on Linux.
    return time.clock_gettime(~pid << 3 | 2)


@contextmanager
def running_broker() -> Iterator[tuple[int, int]]:
    with tempfile.TemporaryDirectory() as directory, running(node := Node(Path(directory))):
        assert node.process
        yield node.ports["http"], node.process.pid


def read_mark(program: subprocess.Popen[bytes], server_pid: int) -> list[float]:
    assert program.stdout
    count = int(program.stdout.readline())
    return [count, time.perf_counter(), cpu_seconds(program.pid), cpu_seconds(server_pid)]


@functools.cache
def measure(load: Load, seconds: float, _round: int) -> Figures:
    """The rows `work` and `middleware` share the runs of the peer."""
    with running_broker() if load.queue == OURS else running_redis() as (port, server_pid):
        command = [*PROGRAMS[load.language], load.queue, str(port), load.action, str(load.size), str(seconds)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
            try:
                first, last = read_mark(program, server_pid), read_mark(program, server_pid)
            finally:
                program.kill()

    jobs, elapsed, client, server = (end - start for start, end in zip(first, last, strict=True))
    return Figures(jobs / elapsed, client / jobs * 1e6, server / jobs * 1e6)


def median(runs: tuple[Figures, ...]) -> Figures:
    return Figures(*map(statistics.median, zip(*runs, strict=True)))


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run BINARY clients")
    parser.add_argument("rows", nargs="*", help="words of the rows to run, such as 'Python' or 'TypeScript work 10'")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1)
    options = parser.parse_args()

    rows = [[language, *row.split()] for language, rows in ROWS.items() for row in rows]
    for words in options.rows:
        if not any(set(words.split()) <= set(row) for row in rows):
            parser.error(f"no row has the words {words!r}")

    print("| Client | Load | Jobs/s | CPU µs, client + server | Beside | Jobs/s | CPU µs | Ratio |")
    print("|---|---|--:|--:|---|--:|--:|--:|")
    for language, action, size in rows:
        if not any(set(words.split()) <= {language, action, size} for words in options.rows or [""]):
            continue

        load = Load(language, OURS, action, int(size))
        other = load.compared()
        rounds = [
            [measure(side, options.seconds, number) for side in (load, other)] for number in range(options.rounds)
        ]
        ours, theirs = map(median, zip(*rounds, strict=True))
        beside = f"{other.action} {other.size}" if other.queue == OURS else other.queue
        ratio = ours.per_second / theirs.per_second
        print(f"| {language} | {action} {size} | {ours} | {beside} | {theirs} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
