"""Declaring, purging and deleting queues and exchanges."""

import time

import pytest

from harness import until
from support import declare, drain, exists, get, ready, refused


def test_a_redeclare_counts_ready_messages_and_consumers(confirming, queue):
    for body in "abc":
        confirming.basic_publish("", queue, body)
    confirming.basic_qos(prefetch_count=1)
    next(confirming.consume(queue))

    found = confirming.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"}).method
    assert (found.message_count, found.consumer_count) == (2, 1)


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        ({"durable": False}, 406, "inequivalent arg 'durable'"),
        ({"auto_delete": True}, 406, "inequivalent arg 'auto_delete'"),
        ({"arguments": {}}, 406, "inequivalent arg 'x-max-length'"),
        ({"arguments": {"x-max-length": 6}}, 406, "inequivalent arg 'x-max-length'"),
        ({"arguments": {"x-max-length": 5, "x-queue-type": "quorum"}}, 406, "inequivalent arg 'x-queue-type'"),
        ({"exclusive": True}, 405, "RESOURCE_LOCKED"),
    ],
)
def test_a_redeclare_must_match_unless_it_is_passive(channel, name, change, code, text):
    first = {"durable": True, "arguments": {"x-max-length": 5}}
    channel.queue_declare(name, **first)
    channel.queue_declare(name, durable=True, arguments={"x-max-length": 5, "note": "has no effect"})
    channel.queue_declare(name, passive=True, **first | change)

    with refused(code, text):
        channel.queue_declare(name, **first | change)


def test_a_redeclare_may_omit_the_consumer_timeout(channel):
    queue = declare(channel, consumer_timeout=600_000)
    assert channel.queue_declare(queue, durable=True).method.queue == queue


@pytest.mark.parametrize(
    "arguments",
    [
        {"message_ttl": -1},
        {"message_ttl": "5"},
        {"expires": 0},
        {"max_length": -1},
        {"max_priority": 256},
        {"overflow": "sideways"},
        {"dead_letter_routing_key": "without an exchange"},
        {"dead_letter_exchange": 5},
        {"single_active_consumer": "yes"},
    ],
    ids=str,
)
def test_an_invalid_argument_is_named(channel, arguments):
    (key,) = arguments
    with refused(406, key.replace("_", "-")):
        declare(channel, **arguments)


@pytest.mark.parametrize("flags", [{"durable": False}, {"exclusive": True}, {"auto_delete": True}], ids=str)
def test_a_quorum_queue_is_not_temporary(channel, name, flags):
    with refused(406):
        channel.queue_declare(name, arguments={"x-queue-type": "quorum"}, **{"durable": True} | flags)


@pytest.mark.usefixtures("node")
def test_an_unsupported_feature_is_named(connection, queue):
    with refused(406, "stream"):
        declare(connection.channel(), queue_type="stream")
    with refused(406, "reject-publish-dlx"):
        declare(connection.channel(), overflow="reject-publish-dlx")
    with refused(406, "x-message-deduplication"):
        declare(connection.channel(), message_deduplication=True)
    with refused(406, "x-consistent-hash"):
        connection.channel().exchange_declare(queue, "x-consistent-hash")
    with refused(406, "case"):
        connection.channel().queue_declare(queue.upper())


@pytest.mark.parametrize("suffix", ["a b/ü~", "@host:1", "é" * 110])
def test_any_name_works(confirming, name, suffix):
    name += suffix
    assert confirming.queue_declare(name).method.queue == name
    confirming.exchange_declare(name)
    confirming.queue_bind(name, name, name)

    for exchange in ("", name):
        confirming.basic_publish(exchange, name, "x", mandatory=True)
        method, _, _ = get(confirming, name)
        assert (method.exchange, method.routing_key) == (exchange, name)


def test_an_empty_name_is_generated_and_then_means_the_last_queue(confirming):
    queue = confirming.queue_declare("").method.queue
    confirming.queue_bind("", "amq.direct", "")
    confirming.basic_publish("amq.direct", queue, "x", mandatory=True)

    assert queue.startswith("amq.gen-")
    assert confirming.queue_delete("").method.message_count == 1


@pytest.mark.parametrize(
    ("code", "call"),
    [
        (403, lambda channel, queue: channel.queue_declare("amq.mine")),
        (403, lambda channel, queue: channel.exchange_declare("amq.mine")),
        (403, lambda channel, queue: channel.exchange_declare("")),
        (403, lambda channel, queue: channel.exchange_delete("")),
        (403, lambda channel, queue: channel.exchange_delete("amq.topic")),
        (403, lambda channel, queue: channel.queue_bind(queue, "")),
        (403, lambda channel, queue: channel.queue_unbind(queue, "")),
        (403, lambda channel, queue: channel.exchange_bind("", "amq.topic")),
        (404, lambda channel, queue: channel.queue_declare("absent", passive=True)),
        (404, lambda channel, queue: channel.exchange_declare("absent", passive=True)),
        (404, lambda channel, queue: channel.queue_bind(queue, "absent")),
        (404, lambda channel, queue: channel.queue_bind("absent", "amq.topic")),
        (404, lambda channel, queue: channel.exchange_bind("absent", "amq.topic")),
        (404, lambda channel, queue: channel.queue_purge("absent")),
        (406, lambda channel, queue: channel.exchange_declare("amq.topic", "direct", durable=True)),
        (406, lambda channel, queue: channel.queue_bind(queue, "amq.match", arguments={"x-match": "most"})),
    ],
)
def test_refusals(channel, queue, code, call):
    with refused(code):
        call(channel, queue)


def test_removing_what_is_absent_succeeds(channel, queue):
    channel.exchange_delete("absent")
    channel.queue_unbind(queue, "amq.topic", "absent")
    channel.queue_unbind("absent", "absent")
    channel.exchange_unbind("absent", "amq.topic")
    assert channel.queue_delete("absent").method.message_count == 0


@pytest.mark.parametrize(
    "change",
    [
        {"exchange_type": "topic"},
        {"durable": True},
        {"auto_delete": True},
        {"internal": True},
        {"arguments": {"alternate-exchange": "other"}},
    ],
    ids=str,
)
def test_a_redeclare_of_an_exchange_must_match(channel, name, change):
    channel.exchange_declare(name)
    channel.exchange_declare(name)
    with refused(406, "inequivalent arg"):
        channel.exchange_declare(name, **change)


def test_a_standard_exchange_of_the_wrong_type(node, connect, name):
    node.http("POST", "/v1/exchanges", {"name": f"@{name}:amq.topic", "type": "direct"})
    with refused(406, "must have the type topic"):
        connect(f"{node.amqp_url}/{name}").channel().exchange_declare("amq.topic", passive=True)


def test_conditional_deletes(connect, confirming, queue):
    connection = connect()
    confirming.exchange_declare(queue)
    confirming.queue_bind(queue, queue)
    confirming.basic_publish("", queue, "x")
    with refused(406):
        connection.channel().exchange_delete(queue, if_unused=True)
    with refused(406):
        connection.channel().queue_delete(queue, if_empty=True)

    next(confirming.consume(queue))
    with refused(406):
        connection.channel().queue_delete(queue, if_unused=True)

    confirming.queue_delete(queue, if_empty=True)
    confirming.exchange_delete(queue, if_unused=True)
    assert not exists(connection, queue)


def test_a_purge_spares_unacked_messages(confirming, queue):
    for body in "abc":
        confirming.basic_publish("", queue, body)
    held, _, _ = get(confirming, queue)

    assert confirming.queue_purge(queue).method.message_count == 2
    confirming.basic_nack(held.delivery_tag)
    assert drain(confirming, queue) == [b"a"]


def test_an_exclusive_queue_belongs_to_its_connection(connect, connection, confirming, name):
    owner = connect()
    owner.channel().queue_declare(name, exclusive=True)
    owner.channel().queue_declare(name, exclusive=True)
    owner.channel().queue_bind(name, "amq.direct", name)

    for call in (
        lambda other: other.queue_declare(name, exclusive=True),
        lambda other: other.queue_declare(name, passive=True),
        lambda other: other.queue_bind(name, "amq.topic"),
        lambda other: other.queue_unbind(name, "amq.direct", name),
        lambda other: other.queue_purge(name),
        lambda other: other.queue_delete(name),
        lambda other: other.basic_get(name),
        lambda other: other.basic_consume(name, print),
    ):
        with refused(405):
            call(connection.channel())

    confirming.basic_publish("", name, "x")
    assert drain(owner.channel(), name) == [b"x"]

    owner.close()
    assert not exists(connection, name)


def test_an_auto_delete_queue_ends_with_its_last_consumer(connection, channel, name):
    channel.queue_declare(name, auto_delete=True)
    assert drain(channel, name) == []

    for tag in [channel.basic_consume(name, print) for _ in range(2)]:
        assert exists(connection, name)
        channel.basic_cancel(tag)
    assert not exists(connection, name)


def test_an_auto_delete_queue_waits_for_its_link(node, connection, confirming, name):
    confirming.queue_declare(name, auto_delete=True)
    node.http("POST", "/v1/topics", {"name": f"{name}.copy", "parent": name, "fanout_delay_ms": 1000})
    tag = confirming.basic_consume(name, print)

    confirming.basic_publish("", name, "a")
    confirming.basic_cancel(tag)
    assert not exists(connection, name)
    assert drain(confirming, f"{name}.copy") == [b"a"]


def test_a_queue_expires_only_while_it_is_unused(connection, channel):
    queue = declare(channel, expires=4000)
    tag = channel.basic_consume(queue, print)
    time.sleep(6)
    assert ready(channel, queue) == 0

    channel.basic_cancel(tag)
    until(lambda: not exists(connection, queue), interval_s=6)


def test_a_redeclare_writes_nothing_to_the_log(node, channel, name):
    def declare_all():
        channel.queue_declare(name, auto_delete=True, arguments={"x-expires": 86_400_000})
        channel.exchange_declare(name)
        channel.queue_bind(name, name)
        return node.http("GET", f"/v1/balance?topic={name}").json()["commit_index"]

    indexes = [declare_all() for _ in range(50)]
    assert len(set(indexes)) < 10, "only the timers of other queues may write"


def test_a_topic_of_another_protocol_must_match_only_the_given_settings(node, channel, name):
    node.http("POST", "/v1/topics", {"name": name, "ttl_ms": 60_000})
    channel.queue_declare(name)
    channel.queue_declare(name, durable=True, arguments={"x-message-ttl": 60_000})

    with refused(406, "ttl"):
        channel.queue_declare(name, arguments={"x-message-ttl": 5})
