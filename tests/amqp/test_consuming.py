"""Consumers, gets, acks and direct reply-to."""

import time

import pytest
from pika import BasicProperties
from pika.spec import Basic

from harness import until
from support import Consumer, declare, drain, get, lose_socket, ready, receive, refused

REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.fixture
def filled(confirming, queue):
    """A queue with the messages 1 to 5."""
    for number in range(1, 6):
        confirming.basic_publish("", queue, b"%d" % number)
    return queue


def test_get_counts_tags_and_remaining_messages(channel, filled):
    methods = [channel.basic_get(filled, auto_ack=number % 2 == 0)[0] for number in range(6)]

    assert methods.pop() is None
    assert [method.delivery_tag for method in methods] == [1, 2, 3, 4, 5]
    assert [method.message_count for method in methods] == [4, 3, 2, 1, 0]
    assert channel.queue_declare(filled, passive=True).method.consumer_count == 0


@pytest.mark.parametrize(
    ("settle", "remaining"),
    [
        (lambda channel: channel.basic_ack(2), b"1345"),
        (lambda channel: channel.basic_ack(3, multiple=True), b"45"),
        (lambda channel: channel.basic_ack(0, multiple=True), b""),
        (lambda channel: channel.basic_reject(2, requeue=False), b"1345"),
        (lambda channel: channel.basic_nack(2, multiple=True, requeue=False), b"345"),
        (lambda channel: channel.basic_nack(4, multiple=True), b"12345"),
    ],
)
def test_a_close_requeues_what_is_unsettled(channel, confirming, filled, settle, remaining):
    receive(channel, filled, 5)
    settle(channel)
    channel.close()

    assert b"".join(drain(confirming, filled)) == remaining


def test_a_requeued_message_keeps_its_position(channel, filled):
    for attempt in range(8):
        method, _, body = channel.basic_get(filled)
        assert (body, method.redelivered) == (b"1", attempt > 0)
        channel.basic_reject(method.delivery_tag)


def test_recover_redelivers_under_new_tags(channel, filled):
    consumer = Consumer(channel, filled)
    consumer.take(5)
    channel.basic_recover(requeue=True)

    again = [(method.delivery_tag, method.redelivered, body) for method, _, body in consumer.take(5)]
    assert again == [(5 + number, True, b"%d" % number) for number in range(1, 6)]


@pytest.mark.parametrize(("tag", "multiple"), [(0, False), (2, False), (2, True), (3, False), (9, False), (9, True)])
def test_an_unknown_tag(channel, filled, tag, multiple):
    for auto_ack in (False, False, True):
        channel.basic_get(filled, auto_ack)
    channel.basic_ack(2)

    channel._impl.basic_ack(tag, multiple)
    with refused(406, f"unknown delivery tag {tag}"):
        ready(channel, filled)


def test_prefetch_limits_each_later_consumer_that_acks(channel, filled):
    channel.basic_qos(prefetch_count=1)
    first = Consumer(channel, filled)
    first.take(1)
    channel.basic_qos(prefetch_count=2)
    Consumer(channel, filled).take(2)
    assert ready(channel, filled) == 2

    channel.basic_ack(1)
    first.take(1)
    assert ready(channel, filled) == 1


def test_prefetch_does_not_limit_a_no_ack_consumer(channel, confirming, filled):
    channel.basic_qos(prefetch_count=1)
    Consumer(channel, filled, auto_ack=True).take(5)
    channel.close()

    assert ready(confirming, filled) == 0


@pytest.mark.usefixtures("node")
def test_a_global_prefetch_applies_to_one_running_consumer(channel, filled):
    channel.basic_qos(prefetch_count=1, global_qos=True)
    consumer = Consumer(channel, filled)
    channel.basic_qos(prefetch_count=3, global_qos=True)
    consumer.take(3)
    assert ready(channel, filled) == 2

    with refused(540, "global prefetch"):
        Consumer(channel, filled)


@pytest.mark.parametrize(("per_consumer", "per_channel", "expected"), [(2, 40, 2), (2, 0, 2), (4, 3, 3)])
def test_the_lower_prefetch_applies(channel, filled, per_consumer, per_channel, expected):
    channel.basic_qos(prefetch_count=per_consumer)
    channel.basic_qos(prefetch_count=per_channel, global_qos=True)
    Consumer(channel, filled).take(expected)
    assert ready(channel, filled) == 5 - expected


def test_a_global_prefetch_allows_the_consumers_that_fit(channel, filled):
    channel.basic_qos(prefetch_count=2)
    channel.basic_qos(prefetch_count=4, global_qos=True)
    for _ in range(2):
        Consumer(channel, filled).take(2)
    assert ready(channel, filled) == 1


def test_a_queue_argument_elsewhere_is_ignored(channel, filled, name):
    channel.exchange_declare(f"{name}-exchange", auto_delete=True, arguments={"x-expires": 1})
    Consumer(channel, filled, arguments={"x-max-length": 1, "x-message-ttl": 1}).take(5)


def test_consumers_take_turns(channel, confirming, queue):
    consumers = [Consumer(channel, queue) for _ in range(3)]
    for number in range(6):
        confirming.basic_publish("", queue, b"%d" % number)

    assert {b"".join(body for _, _, body in consumer.take(2)) for consumer in consumers} == {b"03", b"14", b"25"}


def test_a_burst_is_shared_evenly(channel, queue):
    consumers = [Consumer(channel, queue) for _ in range(2)]
    for _ in range(100):
        channel._impl.basic_publish("", queue, b"")

    for consumer in consumers:
        consumer.take(50)


def test_a_canceled_consumer_keeps_its_deliveries(channel, confirming, filled):
    channel.basic_qos(prefetch_count=2)
    consumer = Consumer(channel, filled)
    consumer.take(2)
    channel.basic_cancel(consumer.tag)

    channel.basic_ack(1)
    declared = channel.queue_declare(filled, passive=True).method
    assert (declared.message_count, declared.consumer_count) == (3, 0)

    channel.close()
    assert b"".join(drain(confirming, filled)) == b"2345"


def test_deleting_a_queue_cancels_its_consumers(connection, channel, confirming, filled):
    canceled = []
    channel.add_on_cancel_callback(lambda frame: canceled.append(frame.method.consumer_tag))
    consumer = Consumer(channel, filled)
    consumer.take(5)

    confirming.queue_delete(filled)
    assert until(lambda: connection.sleep(0.01) or canceled) == [consumer.tag]

    channel.basic_ack(5, multiple=True)
    with refused(404):
        channel.basic_get(filled)


@pytest.mark.parametrize("is_first_exclusive", [False, True])
def test_an_exclusive_consumer_is_alone(connection, channel, queue, is_first_exclusive):
    first = Consumer(channel, queue, exclusive=is_first_exclusive)
    with refused(403):
        Consumer(connection.channel(), queue, exclusive=not is_first_exclusive)

    channel.basic_cancel(first.tag)
    Consumer(connection.channel(), queue, exclusive=True)


def test_a_single_active_consumer_is_followed_by_the_next(channel, confirming):
    queue = declare(channel, single_active_consumer=True)

    for consumer in [Consumer(channel, queue, auto_ack=True) for _ in range(3)]:
        for _ in range(3):
            confirming.basic_publish("", queue, b"")
        consumer.take(3)
        channel.basic_cancel(consumer.tag)


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("end", "cause"), [(lambda connection: connection.close(), "nacked"), (lose_socket, "consumer_lost")]
)
def test_the_end_of_a_connection_keeps_its_acks_and_requeues_the_rest(connect, channel, filled, end, cause):
    other = connect().channel()
    receive(other, filled, 5)
    other.basic_ack(2, multiple=True)
    end(other.connection)

    _, properties, body = get(channel, filled)
    assert (body, properties.headers["x-mortarmq-cause"]) == (b"3", cause)


@pytest.mark.usefixtures("node")
def test_a_lost_socket_releases_what_was_never_written(connect, confirming, queue):
    for _ in range(60):
        confirming.basic_publish("", queue, bytes(1 << 20))

    stalled = Consumer(connect().channel(), queue, auto_ack=True)
    until(lambda: ready(confirming, queue) < 45)
    lose_socket(stalled.connection)
    until(lambda: confirming.queue_declare(queue, passive=True).method.consumer_count == 0)

    messages = receive(confirming, queue, ready(confirming, queue))
    causes = {properties.headers["x-mortarmq-cause"] for method, properties, _ in messages if method.redelivered}
    assert causes == {"released"}


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(("of_queue", "of_consumer"), [(3000, {}), (600_000, {"x-consumer-timeout": 3000})])
def test_the_consumer_timeout_closes_the_channel(channel, confirming, of_queue, of_consumer):
    queue = declare(channel, consumer_timeout=of_queue)
    confirming.basic_publish("", queue, b"slow")

    start = time.monotonic()
    Consumer(channel, queue, arguments=of_consumer)
    with refused(406, "timed out"):
        channel.start_consuming()

    assert time.monotonic() - start > 2.99
    assert drain(confirming, queue) == [b"slow"]


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("exclusive", [False, True])
def test_a_redeclare_changes_the_consumer_timeout(channel, confirming, name, exclusive):
    for arguments in ({}, {"x-consumer-timeout": 600_000}, {"x-consumer-timeout": 1000}, {}):
        channel.queue_declare(name, exclusive=exclusive, arguments=arguments)
    confirming.basic_publish("", name, b"slow")

    Consumer(channel, name)
    with refused(406, "timed out after 1000 ms"):
        channel.start_consuming()


def test_direct_reply_to(connect, channel, queue):
    server = connect().channel()
    replies = Consumer(channel, REPLY_TO, auto_ack=True)
    channel.basic_publish("", queue, b"ping", BasicProperties(reply_to=REPLY_TO))

    _, request, _ = get(server, queue)
    assert request.reply_to.startswith(f"{REPLY_TO}.")
    server.basic_publish("", request.reply_to, b"pong")
    assert [body for _, _, body in replies.take(1)] == [b"pong"]

    channel.basic_cancel(replies.tag)
    Consumer(channel, REPLY_TO, auto_ack=True)
    with refused(406, "already set"):
        Consumer(channel, REPLY_TO, auto_ack=True)


@pytest.mark.parametrize(
    ("code", "call"),
    [
        (404, lambda channel: Consumer(channel, "absent")),
        (404, lambda channel: channel.basic_get("absent")),
        (404, lambda channel: channel.basic_get("")),
        (406, lambda channel: Consumer(channel, REPLY_TO)),
        (540, lambda channel: channel.basic_recover(requeue=False)),
        (540, lambda channel: channel.basic_qos(prefetch_size=1)),
        (540, lambda channel: channel.flow(False)),
    ],
)
def test_refusals(channel, code, call):
    with refused(code):
        call(channel)


def test_a_reused_consumer_tag(channel, queue):
    tag = Consumer(channel, queue).tag

    # pika itself would refuse this.
    channel._impl._send_method(Basic.Consume(queue=queue, consumer_tag=tag))
    with refused(530, tag):
        ready(channel, queue)
