"""A client that sends exactly the bytes that a test gives it."""

import socket
import struct
from typing import Any, Self
from urllib.parse import urlsplit

import pika.frame
from pika import spec

PROTOCOL_HEADER = b"AMQP\0\0\x09\x01"


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method(channel: int, value: Any) -> bytes:
    return bytes(pika.frame.Method(channel, value).marshal())


def header(channel: int, size: int, properties: bytes = b"\0\0") -> bytes:
    return frame(2, channel, struct.pack(">HHQ", 60, 0, size) + properties)


def body(channel: int, data: bytes) -> bytes:
    return b"".join(frame(3, channel, data[start : start + 100_000]) for start in range(0, len(data), 100_000))


def announce(channel: int, queue: str, size: int) -> bytes:
    """A publish without its body."""
    return method(channel, spec.Basic.Publish(routing_key=queue)) + header(channel, size)


def publish(channel: int, queue: str, data: bytes) -> bytes:
    return announce(channel, queue, len(data)) + body(channel, data)


class Peer:
    def __init__(self, url: str) -> None:
        address = urlsplit(url)
        self.socket = socket.create_connection((address.hostname, address.port or 5672), timeout=30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.input.close()
        self.socket.close()

    def send(self, *parts: bytes) -> None:
        self.socket.sendall(b"".join(parts))

    def receive(self) -> Any:
        """The next frame, or its method if it has one."""
        prefix = self.input.read(7)
        assert prefix, "the broker closed the socket"
        _, received = pika.frame.decode_frame(prefix + self.input.read(int.from_bytes(prefix[3:]) + 1))
        return getattr(received, "method", received)

    def expect(self, kind: type) -> Any:
        received = self.receive()
        assert isinstance(received, kind), received
        return received

    def call(self, channel: int, request: Any, reply: type) -> Any:
        self.send(method(channel, request))
        return self.expect(reply)

    def log_in(self, mechanism: str = "PLAIN", response: bytes = b"\0guest\0guest") -> Any:
        """Returns the broker's reply to the credentials."""
        self.send(PROTOCOL_HEADER)
        self.expect(spec.Connection.Start)
        properties = {"capabilities": {"connection.blocked": True, "consumer_cancel_notify": True}}
        return self.call(0, spec.Connection.StartOk(properties, mechanism, response), object)

    def open(self, channels: int = 1, frame_max: int = 131_072, heartbeat: int = 0) -> Self:
        self.log_in()
        self.send(method(0, spec.Connection.TuneOk(2047, frame_max, heartbeat)))
        self.call(0, spec.Connection.Open(), spec.Connection.OpenOk)

        for number in range(1, channels + 1):
            self.call(number, spec.Channel.Open(), spec.Channel.OpenOk)
        return self
