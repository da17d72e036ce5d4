"""Seeded random operations, each of which must have the same effect in MortarMQ and in RabbitMQ.

The operations avoid the differences that the guide and the reference list, and those cases in which RabbitMQ's own
result depends on timing. Each such choice has a comment.
"""

import itertools
import random
import time
from collections import Counter
from typing import Any

from harness.nodes import Node

from .recorder import Recorder, Table, assert_same

KEYS = ["a", "b", "a.b", "a.b.c", "b.a", "", "a..b"]
PATTERNS = [*KEYS, "*", "#", "a.*", "a.#", "#.b", "*.*", "#.b.#", "a.*.b"]
# No two values have the same text, because MortarMQ compares headers as text.
HEADERS: dict[str, list[object]] = {"color": ["red", "blue"], "size": [1, 2], "urgent": [True, False], "x-zone": ["eu"]}
PROPERTIES: Table = {
    "content_type": "text/plain",
    "content_encoding": "identity",
    "delivery_mode": 2,
    "correlation_id": "request",
    "reply_to": "replies",
    "expiration": "3600000",
    "message_id": "id",
    "timestamp": 1_700_000_000,
    "type": "order",
    "user_id": "guest",
    "app_id": "shop",
}
TIMEOUT_S = 30


class Comparison:
    def __init__(self, seed: int, node: Node, vhost: str, ours: Recorder, theirs: Recorder) -> None:
        self.random = random.Random(seed)
        self.node = node
        self.vhost = vhost
        self.ours = ours
        self.theirs = theirs
        self.numbers = itertools.count()
        self.exchanges = ["direct", "fanout", "topic", "headers"]
        self.queues: dict[str, Table] = {}
        self.bindings: list[tuple[str, str, str, str, Table]] = []
        self.priorities: dict[str, int] = {}
        self.history: list[str] = []
        self.reached: Counter[str] = Counter()

    def run(self, steps: int) -> None:
        self.declare()
        for _ in range(8):
            self.bind()

        weights = {
            self.publish: 40,
            self.settle: 22,
            self.get: 10,
            self.consume: 4,
            self.stop_reader: 4,
            self.bind: 4,
            self.unbind: 2,
            self.purge: 1,
            self.provoke_error: 3,
        }
        for operation in self.random.choices(list(weights), list(weights.values()), k=steps):
            operation()

        for tag in self.consumers():
            self.step("cancel", tag)
        for queue in self.queues:
            self.count_cases(self.both("drain", queue))

    def both(self, method: str, *arguments: object, **options: object) -> Any:
        """Calls a method of both recorders, and compares the results."""
        self.history.append(f"{method} {arguments} {options or ''}")
        theirs = getattr(self.theirs, method)(*arguments, **options)
        ours = getattr(self.ours, method)(*arguments, **options)
        assert_same(ours, theirs)
        return theirs

    def step(self, method: str, *arguments: object, **options: object) -> Any:
        """As `both`, for a method that can move messages. Also compares the counts and deliveries that follow."""
        result = self.both(method, *arguments, **options)
        self.wait_for_equal_states()

        for tag, reader in self.theirs.readers.items():
            self.count_cases(reader.received)
            if reader.is_consuming and len(self.consumers(reader.queue)) > 1:
                self.reached["competing consumers"] += len(reader.received)
            reader.received.clear()
            self.ours.readers[tag].received.clear()
        return result

    def wait_for_equal_states(self) -> None:
        """Both brokers deliver, expire and forward in the background, so the states must be equal twice in a row."""
        deadline = time.monotonic() + TIMEOUT_S
        previous = None
        while True:
            is_idle = not self.is_forwarding()
            theirs = self.theirs.observe(list(self.queues))
            ours = self.ours.observe(list(self.queues))
            is_idle &= not theirs.get("queue expiring", {}).get("message_count")
            if is_idle and ours == theirs == previous:
                return

            previous = theirs if ours == theirs else None
            if time.monotonic() > deadline:
                assert_same(ours, theirs)
                assert is_idle, "a message has not expired or has not been forwarded"

    def is_forwarding(self) -> bool:
        sources = [queue for queue, arguments in self.queues.items() if "x-dead-letter-exchange" in arguments]
        topics = {f"$dlq.@{self.vhost}:{queue}" for queue in sources}
        paths = self.node.http("GET", "/v1/balance").json()["paths"]
        return any(path["depth"] for path in paths if path["topic"] in topics)

    def count_cases(self, messages: list[Table]) -> None:
        for message in messages:
            self.reached["redelivered"] += message["redelivered"]
            self.reached["routed by headers"] += message["exchange"] == "headers"
            for death in message["headers"].get("x-death", []):
                self.reached[death["reason"]] += 1
                self.reached["died twice"] += death["count"] > 1

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, table: Table, probability: float) -> Table:
        return {name: value for name, value in table.items() if self.chance(probability)}

    def headers(self) -> Table:
        return {name: self.random.choice(values) for name, values in self.some(HEADERS, 0.5).items()}

    def readable_queue(self) -> str:
        # Whether a reader gets a message before it expires depends on timing.
        return self.random.choice([queue for queue in self.queues if queue != "expiring"])

    def consumers(self, queue: str | None = None) -> list[str]:
        readers = self.theirs.readers.items()
        return [tag for tag, reader in readers if reader.is_consuming and queue in (None, reader.queue)]

    def may_requeue(self, tag: str) -> bool:
        queue = self.theirs.readers[tag].queue
        # RabbitMQ drops a message that is requeued into a full queue, even if a consumer could take it at once.
        return queue != "dropping" or not self.consumers(queue)

    def declare(self) -> None:
        for kind in self.exchanges:
            arguments = {"alternate-exchange": "fanout"} if kind != "fanout" and self.chance(0.2) else {}
            self.both("call", "exchange_declare", kind, kind, arguments=arguments)
        self.both("call", "exchange_declare", "dead", "direct", internal=True)

        self.declare_pair("dropping", self.limits() | self.some({"x-overflow": "drop-head"}, 0.5))
        # Only this queue has both limits and priorities, because the brokers drop different priorities first.
        priorities = self.some({"x-max-priority": 3}, 0.5)
        self.declare_pair("rejecting", self.limits() | priorities | {"x-overflow": "reject-publish"})
        self.declare_pair("unlimited", self.some({"x-max-priority": 3, "x-single-active-consumer": True}, 0.3))
        self.declare_pair("expiring", {"x-message-ttl": 5})

    def limits(self) -> Table:
        length = {"x-max-length": self.random.randint(1, 5)}
        size = {"x-max-length-bytes": self.random.randint(40, 150)}
        return self.random.choice([length, length, size, length | size])

    def declare_pair(self, queue: str, arguments: Table) -> None:
        """Declares a queue and one for its dead letters. In a shared one, their order would depend on timing."""
        dead = f"{queue}.dead"
        # Only MortarMQ forwards a dead letter to a full queue with `reject-publish`.
        retries = queue != "rejecting" and self.chance(0.7)
        self.declare_queue(dead, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue} if retries else {})
        self.both("call", "exchange_declare", dead, "fanout")
        for exchange in ("dead", dead):
            self.both("call", "queue_bind", dead, exchange, dead)

        if self.chance(0.9):
            exchange = self.random.choice(["", "dead", dead])
            arguments["x-dead-letter-exchange"] = exchange
            if exchange != dead:
                arguments["x-dead-letter-routing-key"] = dead
        self.declare_queue(queue, arguments)

    def declare_queue(self, queue: str, arguments: Table) -> None:
        self.both("call", "queue_declare", queue, durable=True, arguments=arguments)
        self.queues[queue] = arguments

    def bind(self) -> None:
        source = self.random.choice(self.exchanges)
        key = self.random.choice(PATTERNS if source == "topic" else KEYS)
        arguments = {}
        if source == "headers":
            mode = self.random.choice(["all", "any", "all-with-x", "any-with-x"])
            arguments = self.headers() | self.some({"x-match": mode}, 0.8)

        if self.chance(0.15):
            kind, destination = "exchange", self.random.choice(self.exchanges)
        else:
            kind, destination = "queue", self.random.choice([name for name in self.queues if ".dead" not in name])
        self.both("call", f"{kind}_bind", destination, source, key, arguments)
        self.bindings.append((kind, destination, source, key, arguments))

    def unbind(self) -> None:
        kind, *binding = self.random.choice(self.bindings)
        self.both("call", f"{kind}_unbind", *binding)

    def publish(self) -> None:
        exchange = self.random.choice(["", *self.exchanges])
        keys = KEYS if exchange else ["dropping", "rejecting", "unlimited", "expiring", "missing"]
        body = str(next(self.numbers)).encode().ljust(self.random.choice([0, 10, 20, 35]), b".")

        nested = {"trace": {"hops": [1, "two", None], "raw": b"\xff"}}
        # If a key repeats, the brokers list different ones in `x-death`.
        key, copy, blind_copy = self.random.sample(keys, 3)
        copies = {"CC": [copy], "BCC": [blind_copy]}
        headers = self.headers() | self.some(nested | copies, 0.08)
        properties = self.some(PROPERTIES | {"priority": self.random.randint(0, 4)}, 0.4) | {"headers": headers}

        if result := self.step("publish", exchange, key, body, properties, self.chance(0.5)):
            self.reached[result[0]] += 1

    def get(self) -> None:
        self.step("get", self.readable_queue())

    def consume(self) -> None:
        consumed = [self.theirs.readers[tag].queue for tag in self.consumers()]
        queue = self.random.choice(consumed) if consumed and self.chance(0.5) else self.readable_queue()
        # Consumers of one priority take turns in an order that neither broker promises.
        taken = [self.priorities[tag] for tag in self.consumers(queue)]
        # MortarMQ refuses a priority here. Its consumers wait in the order of their arrival.
        is_single_active = "x-single-active-consumer" in self.queues[queue]
        free = [0] if is_single_active else [priority for priority in (-1, 0, 5) if priority not in taken]
        if not free:
            return

        tag = f"consumer{next(self.numbers)}"
        priority = self.priorities[tag] = self.random.choice(free)
        self.step("consume", tag, queue, self.random.randint(1, 3), {"x-priority": priority} if priority else {})

    def settle(self) -> None:
        holders = [tag for tag, reader in self.theirs.readers.items() if reader.unacked]
        if not holders:
            return

        tag = self.random.choice(holders)
        delivery_tag = self.random.choice(self.theirs.readers[tag].unacked)
        multiple = {"multiple": self.chance(0.3)}
        requeue = {"requeue": self.chance(0.4) and self.may_requeue(tag)}
        methods = {"basic_ack": multiple, "basic_reject": requeue, "basic_nack": multiple | requeue}
        # MortarMQ forwards messages that die together in the order of their priorities.
        if "x-max-priority" in self.queues[self.theirs.readers[tag].queue] and not requeue["requeue"]:
            methods["basic_nack"]["multiple"] = False

        method = self.random.choice(list(methods))
        self.step("settle", tag, method, delivery_tag, **methods[method])

    def stop_reader(self) -> None:
        if not self.theirs.readers:
            return

        tag = self.random.choice(list(self.theirs.readers))
        if self.may_requeue(tag) and self.chance(0.6):
            self.step("close", tag)
        elif tag in self.consumers():
            self.step("cancel", tag)

    def purge(self) -> None:
        self.both("call", "queue_purge", self.readable_queue())

    def provoke_error(self) -> None:
        queue = self.readable_queue()
        calls: list[tuple[object, ...]] = [
            ("queue_declare", "missing", True),
            ("queue_declare", "amq.reserved", False, True),
            ("queue_declare", queue, False, True, False, False, self.queues[queue] | {"x-max-length": 99}),
            ("queue_declare", queue, False, True, False, True, self.queues[queue]),
            ("queue_bind", queue, "missing", "a"),
            ("queue_bind", queue, "", "a"),
            ("queue_bind", queue, "headers", "", {"x-match": "some"}),
            ("queue_purge", "missing"),
            ("exchange_declare", "topic", "direct"),
            ("exchange_delete", "dead", True),
            ("basic_publish", "missing", "a", b""),
            ("basic_publish", "dead", "a", b""),
        ]
        self.reached[f"error {self.both('call', *self.random.choice(calls))}"] += 1
