"""An AMQP load for any broker. It connects with pika, and then uses the sockets, because pika would be the limit."""

import selectors
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import cycle, islice
from typing import Any, NamedTuple

import pika

PREFETCH = 256
WARM_UP_S = 0.3

FRAME = struct.Struct(">BxxI")
ACK = struct.Struct(">BHIHHQ?B")
METHOD, BODY, FRAME_END = 1, 3, 0xCE
BASIC, BASIC_ACK = 60, 80


class Load(NamedTuple):
    publishers: int
    # Unconfirmed publishes of each.
    window: int
    consumers: int = 0


def connect(url: str) -> Any:
    parameters = pika.URLParameters(url)
    parameters.heartbeat = 0
    return pika.BlockingConnection(parameters)


def encode_publish(exchange: str, key: str, body: bytes = bytes(256)) -> bytes:
    method = pika.frame.Method(1, pika.spec.Basic.Publish(exchange=exchange, routing_key=key))
    header = pika.frame.Header(1, len(body), pika.BasicProperties(delivery_mode=2))
    return b"".join(frame.marshal() for frame in (method, header, pika.frame.Body(1, body)))


class Client:
    def __init__(self, connection: Any) -> None:
        self.socket: socket.socket = connection._impl._transport._sock
        self.socket.setblocking(True)
        self.input = b""
        # Messages that were confirmed or acked.
        self.count = 0

    def read_frames(self) -> Iterator[tuple[int, int]]:
        """Reads once, and yields the type and offset of each complete frame."""
        received = self.socket.recv(1 << 18)
        assert received, "the broker closed the connection"
        self.input += received

        offset = 0
        while len(self.input) - offset >= FRAME.size:
            kind, size = FRAME.unpack_from(self.input, offset)
            if offset + FRAME.size + size >= len(self.input):
                break
            yield kind, offset
            offset += FRAME.size + size + 1
        self.input = self.input[offset:]


class Publisher(Client):
    def __init__(self, url: str, publishes: Sequence[bytes]) -> None:
        connection = connect(url)
        connection.channel().confirm_delivery()
        super().__init__(connection)
        self.publishes = cycle(publishes)

    def send(self, count: int) -> None:
        self.socket.sendall(b"".join(islice(self.publishes, count)))

    def advance(self) -> None:
        before = self.count
        for _, offset in self.read_frames():
            _, _, _, *method, self.count, _, _ = ACK.unpack_from(self.input, offset)
            assert method == [BASIC, BASIC_ACK], self.input[offset:]
        self.send(self.count - before)


class Consumer(Client):
    def __init__(self, url: str, queue: str) -> None:
        connection = connect(url)
        channel = connection.channel()
        channel.basic_qos(prefetch_count=PREFETCH)
        channel.basic_consume(queue, print)
        super().__init__(connection)

    def advance(self) -> None:
        if received := sum(kind == BODY for kind, _ in self.read_frames()):
            self.count += received
            self.socket.sendall(ACK.pack(METHOD, 1, ACK.size - 8, BASIC, BASIC_ACK, self.count, True, FRAME_END))


def measure(url: str, load: Load, publishes: Sequence[bytes], queue: str, seconds: float) -> float:
    """Returns the confirms per second or, with consumers, their acks. The queue must be empty."""
    with selectors.DefaultSelector() as selector, ExitStack() as sockets:
        consumers = [Consumer(url, queue) for _ in range(load.consumers)]
        publishers = [Publisher(url, publishes) for _ in range(load.publishers)]
        for client in (*consumers, *publishers):
            selector.register(sockets.enter_context(client.socket), selectors.EVENT_READ, client)

        def run_for(duration_s: float) -> int:
            end = time.monotonic() + duration_s
            while time.monotonic() < end:
                for key, _ in selector.select(0.01):
                    key.data.advance()
            return sum(client.count for client in consumers or publishers)

        for publisher in publishers:
            publisher.send(load.window)
        before = run_for(WARM_UP_S)
        return (run_for(seconds) - before) / seconds
