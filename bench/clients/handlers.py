"""Measures a plain Python worker with an empty handler, on a broker of its own."""

import argparse
import asyncio
import itertools
import time

from mortarmq import AsyncClient, AsyncWorker, Client, Delivery, Outgoing, Worker
from mortarmq.testing import Broker

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--concurrency", type=int, default=8)
parser.add_argument("--prefetch", type=int, default=0)
parser.add_argument("--keys", type=int, default=0, help="the number of keys, each of which is handled in order")
parser.add_argument("--messages", type=int, default=10_000)
parser.add_argument("--asyncio", action="store_true")
arguments = parser.parse_args()

FIRST = arguments.messages // 10
LAST = arguments.messages - FIRST
"""The messages outside this range cover the start and the stop of the worker."""
numbers = itertools.count(1)
marks: list[tuple[float, float]] = []


def handle(_: Delivery) -> None:
    if next(numbers) in (FIRST, LAST):
        marks.append((time.monotonic(), time.process_time()))


async def handle_async(message: Delivery) -> None:
    handle(message)


async def run_async(url: str) -> None:
    async with AsyncClient(url) as client:
        await AsyncWorker(client, "load", handle_async, **options).run(until_empty=True)


options = {"concurrency": arguments.concurrency, "prefetch": arguments.prefetch}
with Broker() as broker, Client(broker.url) as client:
    client.create_topic("load", partitions=1)
    for batch in itertools.batched(range(arguments.messages), 1000, strict=False):
        keys = [str(number % arguments.keys) if arguments.keys else None for number in batch]
        client.publish_batch("load", [Outgoing("x" * 256, key=key) for key in keys])

    if arguments.asyncio:
        asyncio.run(run_async(broker.url))
    else:
        Worker(client, "load", handle, **options).run(until_empty=True)

seconds, cpu_seconds = ((end - start) / (LAST - FIRST) for start, end in zip(*marks, strict=True))
print(f"{1 / seconds:.0f} messages/s, {cpu_seconds * 1e6:.0f} µs of the worker's CPU time each")
