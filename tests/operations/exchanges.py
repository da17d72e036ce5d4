"""Measures over AMQP what bindings, idle connections and temporary queues cost, each on a new node."""

import socket
import struct
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pika

from harness import until
from harness.nodes import Node, running
from harness.rates import print_ratios

WINDOW = 512
CONFIRM = struct.Struct(">7xHHQ2x")
BASIC_ACK = (60, 80)


@contextmanager
def new_node() -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as directory, running(node := Node(Path(directory), amqp=True)):
        yield node


def connect(node: Node) -> Any:
    return pika.BlockingConnection(pika.URLParameters(f"{node.amqp_url}?heartbeat=0"))


def resident_kib(node: Node) -> int:
    """Waits first, because a node returns unused memory only once it is idle."""
    assert node.process
    time.sleep(5)
    return int(Path(f"/proc/{node.process.pid}/status").read_text().split("VmRSS:")[1].split()[0])


def encode_publish(exchange: str, key: str) -> bytes:
    method = pika.frame.Method(1, pika.spec.Basic.Publish(exchange=exchange, routing_key=key))
    header = pika.frame.Header(1, 256, pika.BasicProperties(delivery_mode=2))
    return b"".join(frame.marshal() for frame in (method, header, pika.frame.Body(1, bytes(256))))


def publish_rate(node: Node, publishes: list[bytes]) -> float:
    """Writes encoded publishes to pika's socket, because pika itself would be the limit."""
    connection = connect(node)
    connection.channel().confirm_delivery()
    stream: socket.socket = connection._impl._transport._sock
    stream.setblocking(True)

    sent = confirmed = 0
    started = time.monotonic()
    with stream, stream.makefile("rb") as replies:
        while (elapsed := time.monotonic() - started) < 1:
            stream.sendall(b"".join(publishes[number % len(publishes)] for number in range(sent, confirmed + WINDOW)))
            sent = confirmed + WINDOW
            *method, confirmed = CONFIRM.unpack(replies.read(CONFIRM.size))
            assert tuple(method) == BASIC_ACK
    return confirmed / elapsed


def bindings() -> None:
    for kind, last_word in [("direct", "new"), ("topic", "*")]:
        with new_node() as node, connect(node) as connection:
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
                rates[exchange].append(publish_rate(node, publishes[exchange]))
                assert channel.queue_purge("orders").method.message_count > 0

        print(f"bindings of a {kind} exchange")
        print_ratios(rates, "10", digits=2)


def idle() -> None:
    count = 1000
    with new_node() as node, ExitStack() as connections:
        connections.enter_context(connect(node)).channel().queue_declare("idle")
        before = resident_kib(node)

        for _ in range(count):
            connections.enter_context(connect(node)).channel().basic_consume("idle", print)
        print(f"an idle connection with a consumer: {(resident_kib(node) - before) / count:.0f} KiB")


def use_temporary_queues(node: Node) -> None:
    with connect(node) as connection:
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
