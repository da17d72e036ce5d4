"""Shorthands for pika."""

import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from harness import until


def declare(channel: Any, **arguments: object) -> str:
    """Declares a new queue, and returns its name. The keyword `max_length` is the argument `x-max-length`."""
    table = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
    return str(channel.queue_declare(uuid.uuid4().hex, durable=True, arguments=table).method.queue)


def ready(channel: Any, queue: str) -> int:
    return int(channel.queue_declare(queue, passive=True).method.message_count)


def exists(connection: Any, queue: str) -> bool:
    try:
        with connection.channel() as channel:
            ready(channel, queue)
    except ChannelClosedByBroker as error:
        return bool(error.reply_code != 404)
    return True


def get(channel: Any, queue: str, auto_ack: bool = False) -> Any:
    """Waits for a message, and returns its method, properties and body."""
    return until(lambda: message if (message := channel.basic_get(queue, auto_ack))[0] else None)


def drain(channel: Any, queue: str) -> list[bytes]:
    """Takes the bodies of all ready messages."""
    return [body for _, _, body in iter(lambda: channel.basic_get(queue, auto_ack=True), (None, None, None))]


class Consumer:
    """Collects the method, properties and body of each delivery."""

    def __init__(self, channel: Any, queue: str, **options: object) -> None:
        self.connection = channel.connection
        self.messages: list[Any] = []
        self.tag = channel.basic_consume(queue, lambda _, *message: self.messages.append(message), **options)

    def take(self, count: int) -> list[Any]:
        """Waits for exactly this many further messages."""
        until(lambda: self.connection.sleep(0.05) or len(self.messages) >= count)
        assert len(self.messages) == count

        taken = self.messages
        self.messages = []
        return taken


def receive(channel: Any, queue: str, count: int) -> list[Any]:
    return Consumer(channel, queue).take(count)


def lose_socket(connection: Any) -> None:
    """Ends a connection without `connection.close`."""
    connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)


@contextmanager
def refused(code: int, text: str = "") -> Iterator[None]:
    """Expects the broker to close the channel or, if the code calls for that, the connection."""
    with pytest.raises(ChannelClosedByBroker if 403 <= code <= 406 else ConnectionClosedByBroker) as caught:
        yield

    found_code, found_text = caught.value.args
    assert found_code == code, found_text
    assert text in found_text
