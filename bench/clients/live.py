"""Measures how soon a signal resumes its job and a word reaches its reader, and what streaming jobs cost a plain task.

`live_worker.py` and `live_worker.mjs` take the broker's port and their slots. All times are by the wall clock.
docs/internals/benchmarking.md describes the loads.
"""

import argparse
import asyncio
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

from job_queues import HERE, OURS, PROGRAMS, read_mark, running_broker

from mortarmq import Client
from mortarmq.tasks import App, Job

WORKERS = {
    "TypeScript": ["node", str(HERE / "live_worker.mjs")],
    "Python": [sys.executable, str(HERE / "live_worker.py")],
}
PLAIN_SLOTS = 8
WARM_UP = 20
"""The samples of a latency that are left out."""


class Broker:
    def __init__(self, port: int, pid: int) -> None:
        self.port = port
        self.pid = pid
        self.app = App(Client(f"http://127.0.0.1:{port}"))

    async def enqueue(self, task: str, **arguments: float) -> Job[Any]:
        return self.app.job((await asyncio.to_thread(self.app.client.publish, task, arguments)).id)


@asynccontextmanager
async def serving(language: str, slots: int) -> AsyncIterator[Broker]:
    with running_broker() as (port, pid):
        async with aclosing((broker := Broker(port, pid)).app):
            for task in ("wait", "speak"):
                await asyncio.to_thread(broker.app.client.create_topic, task, preset="jobs")
            with subprocess.Popen([*WORKERS[language], str(port), str(slots)]) as worker:
                try:
                    yield broker
                finally:
                    worker.kill()


async def signal_latencies(broker: Broker, samples: int) -> list[float]:
    latencies = []
    for _ in range(WARM_UP + samples):
        job = await broker.enqueue("wait")
        while (await job.astatus())["state_name"] != "delayed":
            await asyncio.sleep(0.002)

        sent_at = time.time()
        await job.asignal("go")
        latencies.append(await job.aresult() - sent_at)
    return latencies[WARM_UP:]


async def read(job: Job[Any], latencies: list[float]) -> None:
    async for event in job.aevents():
        if event.type == "output":
            latencies.append(time.time() - event.value)


async def word_latencies(broker: Broker, samples: int, interval: float) -> list[float]:
    latencies: list[float] = []
    await read(await broker.enqueue("speak", words=WARM_UP + samples, interval=interval), latencies)
    assert len(latencies) == WARM_UP + samples
    return latencies[WARM_UP:]


def plain_rate(language: str, broker: Broker, seconds: float) -> float:
    command = [*PROGRAMS[language], OURS, str(broker.port), "work", str(PLAIN_SLOTS), str(seconds)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
        try:
            (before, began, *_), (after, ended, *_) = read_mark(program, broker.pid), read_mark(program, broker.pid)
        finally:
            program.kill()
    return (after - before) / (ended - began)


async def rate_beside(language: str, streams: int, options: argparse.Namespace) -> tuple[float, list[float]]:
    """The rate of the plain task, and the latencies of the words that were read meanwhile."""
    async with serving(language, max(streams, 1)) as broker, asyncio.TaskGroup() as group:
        jobs = [await broker.enqueue("speak", words=10**9, interval=options.interval) for _ in range(streams)]
        by_job: list[list[float]] = [[] for _ in jobs]
        readers = [group.create_task(read(*pair)) for pair in zip(jobs, by_job, strict=True)]
        while not all(by_job):
            await asyncio.sleep(0.1)
        for latencies in by_job:
            latencies.clear()

        rate = await asyncio.to_thread(plain_rate, language, broker, options.seconds)
        while not all(by_job):
            await asyncio.sleep(0.1)
        assert all(reader.cancel() for reader in readers), "a job has stopped streaming"
    return rate, [latency for latencies in by_job for latency in latencies]


def percentiles(latencies: list[float]) -> str:
    cuts = statistics.quantiles(latencies, n=100, method="inclusive")
    return f"p50 {cuts[49] * 1000:,.1f} ms, p99 {cuts[98] * 1000:,.1f} ms"


async def measure(language: str, options: argparse.Namespace) -> None:
    def report(subject: str, figures: str) -> None:
        print(f"{language:10}  {subject:32}  {figures}", flush=True)

    target = "(target: p99 at most 100 ms)"
    async with serving(language, 1) as broker:
        report("signal to resume", f"{percentiles(await signal_latencies(broker, options.samples))} {target}")
        words = await word_latencies(broker, options.samples, options.interval)
        report("emit to reader", f"{percentiles(words)} {target}")

    rounds = [[await rate_beside(language, it, options) for it in (0, options.streams)] for _ in range(options.rounds)]
    alone, beside = (statistics.median(rate for rate, _ in side) for side in zip(*rounds, strict=True))
    rates = f"{beside:,.0f} of {alone:,.0f} jobs/s, ratio {beside / alone:.2f} (target: at least 0.5)"
    report(f"plain task beside {options.streams:,} streams", rates)
    report("emit to reader in those streams", percentiles([it for _, (_, words) in rounds for it in words]))


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run BINARY live")
    parser.add_argument("languages", nargs="*", choices=WORKERS)
    parser.add_argument("--samples", type=int, default=500, help="of each latency")
    parser.add_argument("--streams", type=int, default=1000)
    parser.add_argument("--interval", type=float, default=0.04, help="the seconds between the words of a job")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="of each rate")
    options = parser.parse_args()

    # Each reader has a connection.
    _, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest, highest))

    for language in options.languages or WORKERS:
        asyncio.run(measure(language, options))


if __name__ == "__main__":
    main()
