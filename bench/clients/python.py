"""Compares the client with a bare httpx loop, in alternating runs against one broker.

It prints the median rates, and the median ratio of neighboring runs.

Usage: bench/run target/release/mortarmq clients
"""

import asyncio
import statistics
import time
from collections.abc import Callable
from typing import Any

import httpx

from mortarmq import AsyncClient, AsyncWorker, Client, Delivery, Worker
from mortarmq.testing import Broker

RUNS, BATCHES, BATCH = 25, 100, 100
MESSAGES = BATCHES * BATCH
VALUES = [{"id": 1000 + index, "text": "x" * 235} for index in range(BATCH)]
"""Each is 256 bytes of JSON."""
HEADERS = {"X-Narad-Client": "bench"}

Load = Callable[[str, str], Any]
"""Takes the broker's URL and a topic. Returns the seconds that it took, or a coroutine that does."""


def produce_body() -> dict[str, Any]:
    return {"messages": [{"payload": value} for value in VALUES]}


def ack_body(response: httpx.Response) -> dict[str, Any]:
    return {"receipt_handles": [message["receipt_handle"] for message in response.json()["messages"]]}


class Stopwatch:
    """Its `handle` parses messages as the bare loop does, and stops the worker at the last."""

    worker: Worker | AsyncWorker

    def __init__(self) -> None:
        self.started, self.remaining = time.perf_counter(), MESSAGES

    def seconds(self) -> float:
        return time.perf_counter() - self.started

    def handle(self, message: Delivery) -> None:
        message.json()
        self.remaining -= 1
        if not self.remaining:
            self.ended = self.seconds()
            self.worker.stop()

    async def handle_async(self, message: Delivery) -> None:
        self.handle(message)


def bare_publish(url: str, topic: str) -> float:
    with httpx.Client(headers=HEADERS, trust_env=False) as http:
        watch = Stopwatch()
        for _ in range(BATCHES):
            http.post(f"{url}/v1/topics/{topic}/produce/batch", json=produce_body()).raise_for_status().json()
        return watch.seconds()


def publish(url: str, topic: str) -> float:
    with Client(url) as client:
        watch = Stopwatch()
        for _ in range(BATCHES):
            client.publish_batch(topic, VALUES)
        return watch.seconds()


def bare_consume(url: str, topic: str) -> float:
    with httpx.Client(headers=HEADERS, trust_env=False) as http:
        watch = Stopwatch()
        while watch.remaining:
            body = ack_body(http.get(f"{url}/v1/topics/{topic}/consume?max={BATCH}&wait=1s"))
            watch.remaining -= len(http.post(f"{url}/v1/topics/{topic}/ack", json=body).json()["results"])
        return watch.seconds()


def consume(url: str, topic: str) -> float:
    with Client(url) as client:
        watch = Stopwatch()
        watch.worker = worker = Worker(client, topic, watch.handle, prefetch=2 * BATCH)
        worker.run()
        return watch.ended


async def bare_publish_async(url: str, topic: str) -> float:
    async with httpx.AsyncClient(headers=HEADERS, trust_env=False) as http:
        watch = Stopwatch()
        for _ in range(BATCHES):
            (await http.post(f"{url}/v1/topics/{topic}/produce/batch", json=produce_body())).raise_for_status().json()
        return watch.seconds()


async def publish_async(url: str, topic: str) -> float:
    async with AsyncClient(url) as client:
        watch = Stopwatch()
        for _ in range(BATCHES):
            await client.publish_batch(topic, VALUES)
        return watch.seconds()


async def bare_consume_async(url: str, topic: str) -> float:
    async with httpx.AsyncClient(headers=HEADERS, trust_env=False) as http:
        watch = Stopwatch()
        while watch.remaining:
            body = ack_body(await http.get(f"{url}/v1/topics/{topic}/consume?max={BATCH}&wait=1s"))
            watch.remaining -= len((await http.post(f"{url}/v1/topics/{topic}/ack", json=body)).json()["results"])
        return watch.seconds()


async def consume_async(url: str, topic: str) -> float:
    async with AsyncClient(url) as client:
        watch = Stopwatch()
        watch.worker = worker = AsyncWorker(client, topic, watch.handle_async, concurrency=BATCH, prefetch=BATCH)
        await worker.run()
        return watch.ended


def measure(url: str, load: Load, topic: str) -> float:
    result = load(url, topic)
    seconds: float = asyncio.run(result) if asyncio.iscoroutine(result) else result
    return MESSAGES / seconds


def main() -> None:
    loads: dict[str, dict[str, tuple[Load, Load]]] = {
        "blocking": {"bare": (bare_publish, bare_consume), "client": (publish, consume)},
        "asyncio": {"bare": (bare_publish_async, bare_consume_async), "client": (publish_async, consume_async)},
    }
    with Broker() as broker, Client(broker.url) as client:
        for style, sides in loads.items():
            rates: dict[str, list[list[float]]] = {side: [] for side in sides}
            for _ in range(RUNS):
                for side, steps in sides.items():
                    client.create_topic("bench")
                    rates[side].append([measure(broker.url, step, "bench") for step in steps])
                    assert client.get_group("bench")["delivered"] == MESSAGES
                    client.delete_topic("bench")
            for index, step in enumerate(("publish", "consume and ack")):
                bare, ours = (statistics.median(run[index] for run in rates[side]) for side in sides)
                ratio = statistics.median(b[index] / a[index] for a, b in zip(*rates.values(), strict=True))
                print(f"{style} {step}: bare {bare:,.0f}/s, client {ours:,.0f}/s, ratio {ratio:.2f}")


if __name__ == "__main__":
    main()
