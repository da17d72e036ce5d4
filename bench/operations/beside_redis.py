"""Prints the publish rate and latency of each protocol beside those of Redis Streams, which also syncs every write.

Each server is driven by its own load tool. The two take turns, and start on an empty directory for each measurement.
"""

import csv
import json
import os
import statistics
import subprocess
from typing import NamedTuple

from harness.redis import running_redis

ROUNDS = 3
SECONDS = 2


class Load(NamedTuple):
    name: str
    connections: int
    in_flight: int
    # redis-benchmark stops after a count, not after a time.
    redis_messages: int
    size: int = 256
    # A profile of `mortarmq bench` and its phase, which must have this load.
    phase: tuple[str, str] | None = None


class Result(NamedTuple):
    rate: float
    p50_ms: float
    p99_ms: float


LOADS = [
    Load("Wire", 1, 1, 5_000),
    Load("Wire", 64, 1, 100_000),
    Load("Wire", 1, 512, 256_000),
    Load("Wire, 16 KiB", 8, 8, 24_000, size=16 << 10),
    Load("Wire, 256 KiB", 8, 8, 1_600, size=256 << 10),
    Load("HTTP", 64, 1, 100_000, phase=("http", "http-produce")),
    Load("SQS", 64, 1, 100_000, phase=("sqs", "sqs-send")),
]


def output_of(command: list[str], stdin: str = "") -> str:
    os.sync()
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return done.stdout


def measure_mortarmq(load: Load) -> Result:
    command = [os.environ["MORTARMQ_BINARY"], "bench", "--json", "--no-floors", "--runs=1", f"--seconds={SECONDS}"]
    if load.phase:
        command += ["--profile", load.phase[0], "--phase", load.phase[1]]
    else:
        command += ["--phase=publish", f"--producers={load.connections}", f"--outstanding={load.in_flight}"]
    row = json.loads(output_of([*command, f"--size={load.size}"]))
    return Result(row["per_s"], row["p50_us"] / 1000, row["p99_us"] / 1000)


def measure_redis(load: Load) -> Result:
    with running_redis() as (port, _):
        client = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(port), "--csv", "-n", str(load.redis_messages)]
        client += ["-c", str(load.connections), "-P", str(load.in_flight), "-x", "XADD", "jobs", "*", "value"]
        (row,) = csv.DictReader(output_of(client, os.urandom(load.size // 2).hex()).splitlines())
    return Result(float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]))


def cells(results: tuple[Result, ...], *, has_latency: bool = True) -> str:
    rate, p50_ms, p99_ms = map(statistics.median, zip(*results, strict=True))
    return f"{rate:,.0f} | {p50_ms:.2f} | {p99_ms:.2f}" if has_latency else f"{rate:,.0f} | |"


def main() -> None:
    print("| Protocol | Load | Messages/s | p50 ms | p99 ms | Redis: messages/s | p50 ms | p99 ms |")
    print("|---|---|--:|--:|--:|--:|--:|--:|")
    for load in LOADS:
        ours, redis = zip(*((measure_mortarmq(load), measure_redis(load)) for _ in range(ROUNDS)), strict=True)
        # redis-benchmark times a pipeline only until its first reply.
        theirs = cells(redis, has_latency=load.in_flight == 1)
        print(f"| {load.name} | {load.connections}x{load.in_flight} | {cells(ours)} | {theirs} |", flush=True)


if __name__ == "__main__":
    main()
