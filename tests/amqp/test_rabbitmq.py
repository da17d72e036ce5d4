"""MortarMQ next to a real RabbitMQ. `MORTARMQ_SEED` selects other random operations."""

import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from harness import until
from harness.nodes import running
from support import Consumer, get, ready
from support.differential import PROPERTIES, Comparison
from support.management import ManagedNode
from support.rabbitmq import running_rabbitmq
from support.recorder import Recorder, differences

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

FIRST_SEED = int(os.environ.get("MORTARMQ_SEED", "1"))
SEEDS = 5
STEPS = 250
CASES = {
    *("NackError", "UnroutableError", "error 403", "error 404", "error 406"),
    *("redelivered", "routed by headers", "rejected", "expired", "maxlen", "died twice", "competing consumers"),
}

# RabbitMQ's total of exchanges includes those for its log and traces.
ONLY_THE_TYPE = {"product_name", "product_version", "rate", "exchanges", "node", "listeners", "deliver"}
TARGETS = [
    "overview",
    "vhosts",
    "vhosts/shop",
    "queues",
    "queues/shop",
    "queues/%2F/classic",
    "queues/%2F/quorum",
    "queues/%2F/eu%2Fnew%20orders",
    "queues/%2F/classic/bindings",
    "queues/%2F?page=2&page_size=2&name=%5E(c|l|q)&use_regex=true",
    "queues/%2F?page=1&name=nothing",
    "queues?columns=name,vhost,messages",
    "exchanges",
    "exchanges/shop",
    "exchanges/%2F/events",
    "exchanges/%2F/amq.default",
    "bindings",
    "bindings/shop",
]


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory):
    with running_rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as broker:
        yield broker


@pytest.fixture
def node(tmp_path):
    node = ManagedNode(tmp_path)
    with running(node):
        yield node


@pytest.fixture
def url(node):
    return node.amqp_url


def test_random_operations(node, rabbitmq, connect):
    reached = Counter()
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
        vhost = f"seed{seed}"
        assert rabbitmq.api("PUT", f"/api/vhosts/{vhost}").status == 201
        ours, theirs = (connect(f"{broker.amqp_url}/{vhost}") for broker in (node, rabbitmq))
        comparison = Comparison(seed, node, vhost, Recorder(ours), Recorder(theirs))
        try:
            comparison.run(STEPS)
        except Exception as error:
            print(*comparison.history, sep="\n")
            error.add_note(f"MORTARMQ_SEED={seed}, after {comparison.history[-1]}")
            raise

        reached += comparison.reached
        ours.close()
        theirs.close()

    print(reached)
    assert not CASES - reached.keys()


def test_the_shovel_of_the_guide(node, rabbitmq, connect):
    guide = (Path(__file__).parents[2] / "docs/guides/amqp.md").read_text()
    start, stop = (block.split("```")[0] for block in guide.split("### Move waiting messages")[1].split("```sh")[1:3])
    old, new = (Recorder(connect(broker.amqp_url)) for broker in (rabbitmq, node))
    for recorder in (old, new):
        recorder.channel.queue_declare("orders", durable=True)

    # RabbitMQ keeps a second copy of each message, to compare with.
    old.channel.queue_declare("copies", durable=True)
    for queue in ("orders", "copies"):
        old.channel.queue_bind(queue, "amq.direct", "new")
    for number in range(500):
        headers = {"number": number, "trace": {"hops": [1, "two", None], "raw": b"\xff"}}
        old.publish("amq.direct", "new", b"%d" % number, PROPERTIES | {"priority": 1, "headers": headers}, True)

    destination = "amqps://USER:PASSWORD@HOST:5673?cacertfile=/etc/rabbitmq/mortarmq-ca.pem"
    assert destination in start
    rabbitmq.shell(start.replace(destination, node.amqp_url))
    until(lambda: ready(new.channel, "orders") == 500)
    until(lambda: rabbitmq.api("GET", "/api/queues/%2F/orders").json().get("messages") == 0)
    rabbitmq.shell(stop)

    route = {"exchange": "", "routing_key": "orders"}
    assert new.drain("orders") == [message | route for message in old.drain("copies")]
    assert ready(old.channel, "orders") == 0


def build_topology(channel):
    channel.confirm_delivery()
    channel.exchange_declare("unrouted", "fanout", durable=True)
    channel.exchange_declare("events", "topic", durable=True, arguments={"alternate-exchange": "unrouted"})
    channel.exchange_declare("inner", internal=True, auto_delete=True)
    channel.exchange_declare("formats", "headers", durable=True)

    limits = {"x-max-length": 100, "x-max-length-bytes": 10_000, "x-overflow": "reject-publish", "x-max-priority": 5}
    timers = {"x-message-ttl": 3_600_000, "x-expires": 3_600_000, "x-single-active-consumer": True}
    dead_letters = {"x-dead-letter-exchange": "unrouted", "x-dead-letter-routing-key": "dead"}
    channel.queue_declare("classic", durable=True)
    channel.queue_declare("eu/new orders", durable=True, auto_delete=True)
    channel.queue_declare("exclusive", exclusive=True)
    channel.queue_declare("limited", durable=True, arguments=limits | timers | dead_letters)
    channel.queue_declare("quorum", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 3})

    channel.queue_bind("classic", "events", "a.*")
    channel.queue_bind("classic", "events", "b/c d.#")
    channel.queue_bind("eu/new orders", "unrouted", "ignored")
    channel.queue_bind("limited", "amq.direct", "key")
    channel.queue_bind("quorum", "formats", "", {"x-match": "any", "format": "pdf", "region": "eu"})
    channel.exchange_bind("inner", "events", "#")

    # RabbitMQ shows a counter only once it has counted something.
    for queue in ("classic", "eu/new orders", "exclusive", "limited", "quorum"):
        channel.basic_publish("", queue, b"order")
        channel.basic_reject(get(channel, queue)[0].delivery_tag)
        channel.basic_ack(get(channel, queue)[0].delivery_tag)

    for queue in ("classic", "limited", "quorum") * 5:
        channel.basic_publish("", queue, b"order")
    channel.basic_qos(prefetch_count=2)
    for queue in ("classic", "quorum"):
        Consumer(channel, queue).take(2)


def identity(row):
    return str([row.get(field) for field in ("vhost", "name", "source", "destination", "routing_key")])


def comparable(value, ours):
    """The parts of a response that `ours` also has. A field whose value cannot be the same becomes its type."""
    if isinstance(value, list) and isinstance(ours, list) and all(isinstance(row, dict) for row in value + ours):
        our_rows = {identity(row): row for row in ours}
        rows = [row for row in value if not row.get("name", "").startswith("amq.rabbitmq.")]
        return {identity(row): comparable(row, our_rows.get(identity(row), {})) for row in rows}
    if not isinstance(value, dict) or not isinstance(ours, dict):
        return value

    fields = {name: comparable(value[name], ours[name]) for name in value.keys() & ours.keys()}
    fields |= {name: value[name] for name in fields.keys() & {"arguments"}}
    return fields | {name: type(value[name]).__name__ for name in fields.keys() & ONLY_THE_TYPE}


def test_management_api(node, connect, tmp_path_factory):
    def found():
        for target in TARGETS:
            ours, theirs = (broker.api("GET", f"/api/{target}").json() for broker in (node, rabbitmq))
            yield from differences(comparable(ours, ours), comparable(theirs, ours), target)

    # The totals need a broker that no other test has used.
    with running_rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as rabbitmq:
        rabbitmq.api("PUT", "/api/vhosts/shop")
        for broker in (node, rabbitmq):
            for vhost in ("%2F", "shop"):
                build_topology(connect(f"{broker.amqp_url}/{vhost}").channel())
        until(lambda: all("ack_details" in queue["message_stats"] for queue in node.api("GET", "/api/queues").json()))

        # RabbitMQ's counts lag.
        with suppress(AssertionError):
            until(lambda: not any(found()), interval_s=1)
        if remaining := list(found()):
            pytest.fail("\n".join(remaining))
