"""MortarMQ next to a real RabbitMQ. `MORTARMQ_SEED` selects other random operations."""

import os
from collections import Counter
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Node, running
from support import ready
from support.differential import PROPERTIES, Comparison
from support.rabbitmq import running_rabbitmq
from support.recorder import Recorder

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

FIRST_SEED = int(os.environ.get("MORTARMQ_SEED", "1"))
SEEDS = 5
STEPS = 250
CASES = {
    *("NackError", "UnroutableError", "error 403", "error 404", "error 406"),
    *("redelivered", "routed by headers", "rejected", "expired", "maxlen", "died twice"),
}


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory):
    with running_rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as broker:
        yield broker


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, amqp=True)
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

    rabbitmq.shell(start.replace("amqp://USER:PASSWORD@HOST:5672", node.amqp_url))
    until(lambda: ready(new.channel, "orders") == 500)
    until(lambda: rabbitmq.api("GET", "/api/queues/%2F/orders").json().get("messages") == 0)
    rabbitmq.shell(stop)

    route = {"exchange": "", "routing_key": "orders"}
    assert new.drain("orders") == [message | route for message in old.drain("copies")]
    assert ready(old.channel, "orders") == 0
