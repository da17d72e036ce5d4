"""A client that returns whatever a broker tells it as plain values, so that two brokers can be compared."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pika
from pika.exceptions import ChannelClosedByBroker, NackError, UnroutableError

type Table = dict[str, Any]


def differences(ours: object, theirs: object, path: str = "") -> Iterator[str]:
    """Describes each innermost value that differs."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in ours | theirs:
            yield from differences(ours.get(key, "(missing)"), theirs.get(key, "(missing)"), f"{path}/{key}")
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for index, pair in enumerate(zip(ours, theirs, strict=True)):
            yield from differences(*pair, f"{path}/{index}")
    elif (type(ours), ours) != (type(theirs), theirs):
        yield f"{path}: MortarMQ has {ours!r}, RabbitMQ has {theirs!r}"


def assert_same(ours: object, theirs: object) -> None:
    if found := list(differences(ours, theirs)):
        raise AssertionError("\n".join(found))


def describe(method: Any, properties: Any, body: bytes) -> Table:
    """A delivered or returned message, without the differences that the reference lists."""
    fields = {name: value for name, value in (vars(method) | vars(properties)).items() if value is not None}
    fields.pop("reply_text", None)

    headers = fields.pop("headers", {})
    for name in ("x-mortarmq-cause", "x-mortarmq-previous-delivery"):
        headers.pop(name, None)
    for death in headers.get("x-death", []):
        assert isinstance(death.pop("time"), datetime)
    return fields | {"headers": headers, "body": body}


@dataclass
class Reader:
    """A channel that consumes or gets from one queue."""

    channel: Any
    queue: str
    unacked: list[int] = field(default_factory=list)
    received: list[Table] = field(default_factory=list)

    @property
    def is_consuming(self) -> bool:
        return bool(self.channel.consumer_tags)

    def receive(self, method: Any, properties: Any, body: bytes) -> None:
        self.unacked.append(method.delivery_tag)
        self.received.append(describe(method, properties, body))


class Recorder:
    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.channel = self._confirming_channel()
        self.readers: dict[str, Reader] = {}

    def _confirming_channel(self) -> Any:
        channel = self.connection.channel()
        channel.confirm_delivery()
        return channel

    def call(self, method: str, *arguments: object, **options: object) -> object:
        """Calls a method of pika's channel, and returns the reply or the error code."""
        try:
            reply = getattr(self.channel, method)(*arguments, **options)
        except ChannelClosedByBroker as error:
            # pika raises the error once more.
            with suppress(ChannelClosedByBroker):
                self.connection.process_data_events()
            self.channel = self._confirming_channel()
            return error.reply_code
        except (NackError, UnroutableError) as error:
            return type(error).__name__, [describe(each.method, each.properties, each.body) for each in error.messages]
        return reply and vars(reply.method)

    def publish(self, exchange: str, key: str, body: bytes, properties: Table, mandatory: bool) -> object:
        return self.call("basic_publish", exchange, key, body, pika.BasicProperties(**properties), mandatory)

    def consume(self, tag: str, queue: str, prefetch: int, arguments: Table) -> None:
        reader = self.readers[tag] = Reader(self.connection.channel(), queue)
        reader.channel.basic_qos(prefetch_count=prefetch)
        reader.channel.basic_consume(
            queue, lambda _, *message: reader.receive(*message), consumer_tag=tag, arguments=arguments
        )

    def get(self, queue: str) -> bool:
        if queue not in self.readers:
            self.readers[queue] = Reader(self.connection.channel(), queue)

        method, properties, body = self.readers[queue].channel.basic_get(queue)
        if method:
            self.readers[queue].receive(method, properties, body)
        return bool(method)

    def settle(self, tag: str, method: str, delivery_tag: int, **flags: bool) -> None:
        reader = self.readers[tag]
        getattr(reader.channel, method)(delivery_tag, **flags)
        # A settle has no reply, so wait for a later method on its channel.
        reader.channel.queue_declare(reader.queue, passive=True)

        position = reader.unacked.index(delivery_tag)
        del reader.unacked[0 if flags.get("multiple") else position : position + 1]

    def cancel(self, tag: str) -> None:
        self.readers[tag].channel.basic_cancel(tag)

    def close(self, tag: str) -> None:
        channel = self.readers.pop(tag).channel
        # pika would cancel the consumer first, which is a separate case.
        channel._consumer_infos.clear()
        channel._impl._consumers.clear()
        channel.close()

    def drain(self, queue: str) -> list[Table]:
        messages = iter(lambda: self.channel.basic_get(queue, auto_ack=True), (None, None, None))
        return [describe(*message) for message in messages]

    def observe(self, queues: list[str]) -> Table:
        """The counts of each queue, and what each reader has received."""
        counts = {f"queue {queue}": self.call("queue_declare", queue, passive=True) for queue in queues}

        self.connection.process_data_events()
        return counts | {f"reader {tag}": list(reader.received) for tag, reader in self.readers.items()}
