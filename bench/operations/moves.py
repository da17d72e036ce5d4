"""Measures how long a large topic and its neighbors wait while it moves to another shard.

docs/internals/benchmarking.md describes the method.
"""

import argparse
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from harness import until
from harness.nodes import Cluster, Node, running

BATCH = 1000
KEYED_BATCHES = 3000
WAITING = 1_000_000
PRODUCERS = 4
HOUR_MS = 3_600_000
PROBED = {"large": "the topic", "source": "its neighbor", "target": "a topic of the target"}


def post(connection: HTTPConnection, route: str, body: bytes, key: str | None = None) -> None:
    """Repeats a request until it is accepted."""
    headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    while True:
        try:
            connection.request("POST", f"/v1/topics/{route}", body, headers)
            response = connection.getresponse()
            text = response.read()
        except ConnectionError:
            connection.close()
        else:
            if response.status < 300:
                return
            assert response.status in (429, 500, 503), text
        time.sleep(0.005)


def publish(address: str, name: str, goes_on: Callable[[int], bool], rate: float = float("inf")) -> float:
    """Publishes batches with idempotency keys, and returns the messages per second."""
    body = json.dumps({"messages": [{"payload": 1}] * BATCH}).encode()
    began = time.monotonic()
    with closing(HTTPConnection(address)) as connection:
        sent = 0
        while goes_on(sent):
            post(connection, "large/produce/batch", body, f"{name}-{sent}")
            sent += 1
            time.sleep(max(0, began + sent * BATCH / rate - time.monotonic()))
    return sent * BATCH / (time.monotonic() - began)


def fill(address: str, name: str) -> float:
    return publish(address, name, lambda sent: sent < KEYED_BATCHES // PRODUCERS)


def load(address: str, name: str, rate: float, stop: Path) -> float:
    return publish(address, name, lambda _: not stop.exists(), rate)


def longest_wait_ms(address: str, topic: str, stop: Path) -> float:
    """Times a publish together with a trace, which always reads from disk."""
    longest = 0.0
    with closing(HTTPConnection(address)) as connection:
        while not stop.exists():
            began = time.monotonic()
            post(connection, f"{topic}/produce?partition=0", b"1")
            connection.request("GET", f"/v1/topics/{topic}/trace?partition=0&sequence=1")
            response = connection.getresponse()
            text = response.read()
            assert response.status in (200, 429, 503), text
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.005)
    return 1000 * longest


def add_waiting(node: Node, fields: Callable[[int], dict[str, Any]]) -> None:
    for first in range(0, WAITING, BATCH):
        messages = [{"payload": 1} | fields(number) for number in range(first, first + BATCH)]
        node.http("POST", "/v1/topics/large/produce/batch", {"messages": messages})


def with_keys(node: Node, pool: ProcessPoolExecutor) -> float:
    """Adds idempotency keys and delayed jobs. Returns half of the rate at which the keys were stored."""
    fills = [pool.submit(fill, node.address("http"), f"fill{number}") for number in range(PRODUCERS)]
    highest = sum(done.result() for done in fills)
    add_waiting(node, lambda _: {"delay_ms": 24 * HOUR_MS})
    return highest / 2


def with_retries(node: Node, _: ProcessPoolExecutor) -> float:
    """Adds retries, each of which holds up an ordered key."""
    add_waiting(node, lambda number: {"key": f"key{number}"})
    nacked = 0
    while nacked < WAITING:
        batch = node.http("GET", "/v1/topics/large/consume?max=100&wait=5s", headers={"X-Narad-Client": "bench"})
        handles = [message["receipt_handle"] for message in batch.json()["messages"]]
        node.http("POST", f"/v1/topics/large/ack?settle=nack&delay_ms={HOUR_MS}", {"receipt_handles": handles})
        nacked += len(handles)
    return 0


def with_latest(node: Node, _: ProcessPoolExecutor) -> float:
    """Adds a backlog of distinct keys to a group that keeps the latest message of each. Returns a modest rate."""
    changed = node.cli("groups", "set", "large/default", "keep_latest=true", "max_passed_over=1000000", "--yes")
    assert changed.returncode == 0, changed.stderr
    add_waiting(node, lambda number: {"key": f"key{number}"})
    return 4 * BATCH


def measure(node: Node, pool: ProcessPoolExecutor, rate: float, name: str, action: Callable[[], object]) -> None:
    address, stop = node.address("http"), node.directory / name
    waits = {topic: pool.submit(longest_wait_ms, address, topic, stop) for topic in PROBED}
    loads = [pool.submit(load, address, f"{name}{n}", rate / PRODUCERS, stop) for n in range(PRODUCERS if rate else 0)]

    began = time.monotonic()
    try:
        action()
        time.sleep(2)
    finally:
        stop.touch()

    reached = sum(done.result() for done in loads)
    print(f"{name}: {time.monotonic() - began:.0f} s at {reached:,.0f} of {rate:,.0f} messages/s; longest waits:")
    for topic, wait in waits.items():
        print(f"  {PROBED[topic]:22} {wait.result():5.0f} ms")


@contextmanager
def two_shards(nodes: int, **config: Any) -> Iterator[list[Node]]:
    """A cluster that has `large` and `source` in shard 0, and `target` in shard 1. Its leader comes first."""
    with TemporaryDirectory() as folder:
        cluster = Cluster(Path(folder), **config) if nodes == 3 else None
        members = cluster.nodes if cluster else [Node(Path(folder), **config)]
        with running(*members):
            node = cluster.leader() if cluster else members[0]
            for name in ("large", "source"):
                node.http("POST", "/v1/topics", {"name": name, "preset": "standard"})
            until(lambda: node.cli("shards", "add").returncode == 0)
            assert node.http("POST", "/v1/topics", {"name": "target"}).json()["shard"] == 1
            yield sorted(members, key=lambda member: member is not node)


def main() -> None:
    states = {"keys": with_keys, "retries": with_retries, "latest": with_latest}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("state", choices=states)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    arguments = parser.parse_args()

    with two_shards(arguments.nodes) as (node, *_), ProcessPoolExecutor(PRODUCERS + len(PROBED)) as pool:
        rate = states[arguments.state](node, pool)

        def move() -> None:
            assert node.start_cli("topics", "move", "large", "--shard", "1").wait() == 0

        measure(node, pool, rate, "moving", move)
        measure(node, pool, rate, "at rest", lambda: time.sleep(10))


if __name__ == "__main__":
    main()
