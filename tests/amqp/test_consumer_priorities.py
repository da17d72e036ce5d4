"""`x-priority`: a consumer gets messages only while all consumers of a higher priority are at their prefetch limit."""

import os

import pytest

from harness import until
from harness.nodes import Cluster, running
from support import Consumer, declare, lose_socket, ready, refused


def consume(connection, queue, priority, prefetch=0):
    """Starts a consumer on its own channel, and returns both."""
    channel = connection.channel()
    channel.basic_qos(prefetch_count=prefetch)
    return Consumer(channel, queue, arguments={} if priority is None else {"x-priority": priority}), channel


def publish(confirming, queue, numbers):
    for number in numbers:
        confirming.basic_publish("", queue, str(number))


def take(consumer, count):
    return [int(body) for _, _, body in consumer.take(count)]


def ack_all(channel, queue):
    channel.basic_ack(0, multiple=True)
    ready(channel, queue)


def test_lower_priorities_get_only_the_overflow(connection, confirming, queue):
    low, _ = consume(connection, queue, -1)
    default, _ = consume(connection, queue, None, prefetch=2)
    high, high_channel = consume(connection, queue, 10, prefetch=3)

    publish(confirming, queue, range(7))
    assert [take(high, 3), take(default, 2), take(low, 2)] == [[0, 1, 2], [3, 4], [5, 6]]

    ack_all(high_channel, queue)
    publish(confirming, queue, range(7, 11))
    assert [take(high, 3), take(low, 1)] == [[7, 8, 9], [10]]


def test_equal_priorities_take_turns(connection, confirming, queue):
    low, _ = consume(connection, queue, 1)
    first, second = (consume(connection, queue, 5)[0] for _ in range(2))

    publish(confirming, queue, range(6))
    assert sorted([take(first, 3), take(second, 3)]) == [[0, 2, 4], [1, 3, 5]]
    assert not low.messages


@pytest.mark.parametrize("end", ["cancel", "close", "lose"])
def test_a_lower_priority_takes_over(connect, confirming, queue, end):
    low, _ = consume(connect(), queue, 0)
    high, channel = consume(connect(), queue, 1)
    publish(confirming, queue, [0])
    assert take(high, 1) == [0]
    ack_all(channel, queue)

    if end == "cancel":
        channel.basic_cancel(high.tag)
    elif end == "close":
        channel.close()
    else:
        lose_socket(high.connection)
    until(lambda: confirming.queue_declare(queue, passive=True).method.consumer_count == 1)

    publish(confirming, queue, [1])
    assert take(low, 1) == [1]


def test_a_requeued_message_goes_to_the_highest_priority(connection, confirming, queue):
    low, low_channel = consume(connection, queue, 0)
    publish(confirming, queue, [0])
    ((method, _, _),) = low.take(1)
    high, _ = consume(connection, queue, 1)

    low_channel.basic_reject(method.delivery_tag)
    assert take(high, 1) == [0]


def test_a_priority_must_be_an_integer(connection, queue):
    consume(connection, queue, 1000)

    with refused(406, "x-priority"):
        consume(connection, queue, "high")


def test_a_single_active_consumer_has_no_priority(node, connection, channel):
    queue = declare(channel, single_active_consumer=True)
    consume(connection, queue, 0)

    with refused(406, "single active consumer"):
        consume(connection, queue, 1)


@pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")
def test_priorities_survive_a_failover(tmp_path, connect):
    cluster = Cluster(tmp_path, amqp=True)
    with running(*cluster.nodes):
        first, second = (connect(node.amqp_url) for node in cluster.followers())
        confirming = first.channel()
        confirming.confirm_delivery()
        queue = declare(confirming)
        low, _ = consume(first, queue, 0)
        high, high_channel = consume(second, queue, 1, prefetch=3)
        publish(confirming, queue, [0])
        assert take(high, 1) == [0]

        cluster.fail_over()
        # The ack is final only once the consumer has reached the new leader.
        ack_all(high_channel, queue)

        publish(confirming, queue, range(1, 6))
        assert [take(high, 3), take(low, 2)] == [[1, 2, 3], [4, 5]]
