"""Measures over AMQP what bindings, idle connections and temporary queues cost, each on a new node."""

import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from amqp_load import Load, connect, encode_publish, measure

from harness import until
from harness.nodes import Node, running
from harness.rates import print_ratios


@contextmanager
def new_node() -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as directory, running(node := Node(Path(directory), amqp=True)):
        yield node


def resident_kib(node: Node) -> int:
    """Waits first, because a node returns unused memory only once it is idle."""
    assert node.process
    time.sleep(5)
    return int(Path(f"/proc/{node.process.pid}/status").read_text().split("VmRSS:")[1].split()[0])


def bindings() -> None:
    for kind, last_word in [("direct", "new"), ("topic", "*")]:
        with new_node() as node, connect(node.amqp_url) as connection:
            channel = connection.channel()
            channel.queue_declare("orders")

            publishes = defaultdict(list)
            for exchange in ("10", "10000"):
                channel.exchange_declare(exchange, kind)
                for number in range(int(exchange)):
                    channel.queue_bind("orders", exchange, f"orders.{number:05}.{last_word}")
                    publishes[exchange].append(encode_publish(exchange, f"orders.{number:05}.new"))

            rates = defaultdict(list)
            for exchange in ("10", "10000", "10000", "10") * 5:
                rates[exchange].append(measure(node.amqp_url, Load(1, 512), publishes[exchange], "orders", seconds=1))
                assert channel.queue_purge("orders").method.message_count > 0

        print(f"bindings of a {kind} exchange")
        print_ratios(rates, "10", digits=2)


def idle() -> None:
    count = 1000
    with new_node() as node, ExitStack() as connections:
        connections.enter_context(connect(node.amqp_url)).channel().queue_declare("idle")
        before = resident_kib(node)

        for _ in range(count):
            connections.enter_context(connect(node.amqp_url)).channel().basic_consume("idle", print)
        print(f"an idle connection with a consumer: {(resident_kib(node) - before) / count:.0f} KiB")


def use_temporary_queues(node: Node) -> None:
    with connect(node.amqp_url) as connection:
        channel = connection.channel()
        for _ in range(1250):
            queue = channel.queue_declare("", exclusive=True, auto_delete=True).method.queue
            channel.queue_bind(queue, "amq.direct")
            channel.basic_publish("amq.direct", queue, "x")
            next(channel.consume(queue, auto_ack=True))
            channel.cancel()


def temporary() -> None:
    with new_node() as node, ThreadPoolExecutor(8) as pool:
        print(f"no temporary queues: {resident_kib(node) >> 10} MiB")
        for total in (10_000, 20_000, 30_000):
            list(pool.map(use_temporary_queues, [node] * 8))
            until(lambda: not any(node.directory.glob("data/**/topics/*")), timeout_s=120, interval_s=1)

            files = len(list(node.directory.glob("data/**/*")))
            print(f"after {total:,}: {resident_kib(node) >> 10} MiB, {files} files and directories")


if __name__ == "__main__":
    parts = {part.__name__: part for part in (bindings, idle, temporary)}
    for name in sys.argv[1:] or parts:
        parts[name]()
