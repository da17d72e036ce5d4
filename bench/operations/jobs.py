"""Measures the cost of a cancel, and what job control costs the topics that do not use it.

docs/internals/benchmarking.md describes the method.
"""

import json
import os
import random
import statistics
import sys
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from beside_redis import output_of
from delivery import cpu_ns, new_node

FEW = 1000
MANY = 1_000_000
ROUNDS = 9
ROUND_CANCELS = 50
RATE_ROUNDS = 20
HOUR_MS = 3_600_000


class DelayedJobs:
    """A node with `count` delayed jobs in one partition."""

    def __init__(self, stack: ExitStack, count: int) -> None:
        self.node = stack.enter_context(new_node())
        self.connection = stack.enter_context(closing(HTTPConnection(self.node.address("http"))))
        self.offsets = random.sample(range(count), (ROUNDS + 1) * ROUND_CANCELS)
        self.node.http("POST", "/v1/topics", {"name": "jobs", "partitions": 1})

        for _ in range(count // FEW):
            messages = [{"payload": 1, "delay_ms": random.randrange(HOUR_MS, 24 * HOUR_MS)} for _ in range(FEW)]
            self.node.http("POST", "/v1/topics/jobs/produce/batch", {"messages": messages})

    def cancel_us(self) -> dict[str, float]:
        """The mean cost of canceling a random job."""
        cpu_before = cpu_ns(self.node)
        began = time.monotonic_ns()

        for _ in range(ROUND_CANCELS):
            route = f"/v1/topics/jobs/jobs/0/{self.offsets.pop()}/cancel"
            self.connection.request("POST", route, b"{}", {"Content-Type": "application/json"})
            job = json.load(self.connection.getresponse())
            assert job["state_name"] == "canceled", job

        spent_ns = {"latency": time.monotonic_ns() - began, "CPU time": cpu_ns(self.node) - cpu_before}
        return {name: total / ROUND_CANCELS / 1000 for name, total in spent_ns.items()}


def compare_cancels() -> None:
    with ExitStack() as stack:
        queues = [DelayedJobs(stack, count) for count in (MANY, FEW)]
        _warm_up, *rounds = ([queue.cancel_us() for queue in queues] for _ in range(ROUNDS + 1))

    for cost in ("latency", "CPU time"):
        ratio = statistics.median(many[cost] / few[cost] for many, few in rounds)
        many_us = statistics.median(many[cost] for many, _ in rounds)
        print(f"cancel, {cost:8}  {many_us:5,.0f} µs among {MANY:,}  ratio {ratio:.2f}  (target: at most 2)")


def rate(binary: str, phase: str) -> float:
    row = json.loads(output_of([binary, "bench", "--json", "--no-floors", "--seconds=1", f"--phase={phase}"]))
    return float(row["per_s"])


def compare_rates(other: str, phase: str) -> None:
    ours = os.environ["MORTARMQ_BINARY"]
    ratios = []
    for number in range(RATE_ROUNDS):
        order = (ours, other) if number % 2 else (other, ours)
        rates = {binary: rate(binary, phase) for binary in order}
        ratios.append(rates[ours] / rates[other])

    error = statistics.stdev(ratios) / len(ratios) ** 0.5
    print(f"{phase:16}  ratio {statistics.geometric_mean(ratios):.2f} ± {error:.2f}  (target: at least 0.97)")


def main() -> None:
    compare_cancels()

    for other in sys.argv[1:]:
        for phase in ("publish", "consume"):
            compare_rates(other, phase)


if __name__ == "__main__":
    main()
