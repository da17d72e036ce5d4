"""The history and the route of a message that dies several times."""

import pytest
from pika import BasicProperties
from pika.exceptions import NackError

from support import declare, drain, get


def reject(channel, queue):
    channel.basic_reject(get(channel, queue)[0].delivery_tag, requeue=False)


def deaths(properties):
    return [(death["queue"], death["reason"], death["count"]) for death in properties.headers["x-death"]]


def test_retry_loop_counts_until_a_client_republishes(channel, name):
    wait = declare(channel, message_ttl=10, dead_letter_exchange="amq.direct", dead_letter_routing_key=name)
    work = declare(channel, dead_letter_exchange="", dead_letter_routing_key=wait)
    channel.queue_bind(work, "amq.direct", name)
    channel.basic_publish("", work, "job", BasicProperties(expiration="60000"))

    for _ in range(3):
        reject(channel, work)
    _, properties, _ = get(channel, work, auto_ack=True)
    assert deaths(properties) == [(wait, "expired", 3), (work, "rejected", 3)]
    assert [death.get("original-expiration") for death in properties.headers["x-death"]] == [None, "60000"]
    assert properties.expiration is None

    channel.basic_publish("", work, "job", properties)
    reject(channel, work)
    assert deaths(get(channel, work)[1]) == [(wait, "expired", 1), (work, "rejected", 1)]


def test_quorum_queue_counts_deliveries_without_a_limit(confirming):
    queue = declare(confirming, queue_type="quorum", delivery_limit=-1)
    confirming.basic_publish("", queue, "job")

    confirming.basic_reject(get(confirming, queue)[0].delivery_tag)
    assert get(confirming, queue)[1].headers["x-delivery-count"] == 1


def test_blind_key_routes_but_is_not_listed(channel, queue):
    source = declare(channel, max_length=0, dead_letter_exchange="amq.direct")
    channel.queue_bind(queue, "amq.direct", f"{queue}.blind")
    headers = {"CC": ["open"], "BCC": [f"{queue}.blind"], "large": "x" * 20_000}
    channel.basic_publish("", source, "job", BasicProperties(headers=headers))

    method, properties, body = get(channel, queue)
    assert (method.exchange, method.routing_key, body) == ("amq.direct", source, b"job")
    assert properties.headers["x-death"][0]["routing-keys"] == [source, "open"]
    assert properties.headers.keys() & headers.keys() == {"CC", "large"}


def test_priority_survives_a_queue_without_priorities(channel, queue, name):
    work = declare(channel, max_priority=5)
    wait = declare(channel, message_ttl=0, dead_letter_exchange="amq.direct", dead_letter_routing_key=name)
    for target in (work, queue):
        channel.queue_bind(target, "amq.direct", name)

    for priority in (1, 4):
        channel.basic_publish("", wait, "job", BasicProperties(priority=priority))
        get(channel, queue)
    assert get(channel, work)[1].priority == 4


def test_long_names_keep_their_spelling(channel, queue, name):
    long = name + "ü" * 100
    channel.exchange_declare(long, auto_delete=True)
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
    channel.queue_declare(f"{long}.q", exclusive=True, arguments=arguments)
    channel.queue_bind(f"{long}.q", long)
    channel.basic_publish(long, f"{long}.q", "job")

    method, _, _ = get(channel, f"{long}.q")
    channel.basic_reject(method.delivery_tag, requeue=False)
    [death] = get(channel, queue)[1].headers["x-death"]
    assert (method.exchange, death["exchange"], death["queue"]) == (long, long, f"{long}.q")


def test_oversized_message_blocks_neither_forwarder_nor_link(node, confirming, name):
    small = declare(confirming, max_length_bytes=1000, overflow="reject-publish")
    source = declare(confirming, max_length=0, dead_letter_exchange="", dead_letter_routing_key=small)
    node.http("POST", "/v1/topics", {"name": name, "parent": source, "max_ready_bytes": 1000})
    for size in (2000, 1):
        confirming.basic_publish("", source, bytes(size))

    for target in (small, name):
        assert [len(get(confirming, target)[2]) for _ in range(2)] == [2000, 1]
    assert node.balance(f"$dlq.{source}") == {"produced": 2, "dropped": 2}


def test_target_without_any_room_does_not_block_the_forwarder(confirming, queue, name):
    closed = declare(confirming, max_length=0, overflow="reject-publish")
    source = declare(confirming, max_length=0, dead_letter_exchange="")
    confirming.exchange_declare(name, "fanout")
    confirming.queue_bind(source, name)

    for target in (closed, queue):
        confirming.basic_publish(name, target, target)
    assert get(confirming, queue)[2] == queue.encode()


def test_other_protocols_cannot_add_routing_keys(node, channel, queue):
    source = declare(channel, max_length=0, dead_letter_exchange="")
    headers = dict.fromkeys(("mortarmq-cc", "mortarmq-bcc"), f'["{queue}"]')
    node.http("POST", f"/v1/topics/{source}/produce/batch", {"messages": [{"payload": 1, "headers": headers}]})

    # Deleting it waits for the forwarder.
    channel.queue_delete(source)
    assert node.balance(queue) == {}


def test_group_default_stays_under_a_dead_letter_exchange(node, channel):
    source = declare(channel, dead_letter_exchange="")

    assert "cannot be deleted" in node.cli("groups", "delete", f"{source}/default", "--yes").stderr
    assert node.balance(source) == {}


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
@pytest.mark.parametrize(("bodies", "header"), [([b"x" * 1000], ""), ([b"x" * 100] * 10, ""), ([b"x"], "h" * 20_000)])
@pytest.mark.parametrize("passers", [[], [b"between"]])
def test_redrive_counts_only_bodies(node, confirming, overflow, bodies, header, passers):
    queue = declare(confirming, max_length_bytes=1000, overflow=overflow)
    for body in bodies:
        confirming.basic_publish("", queue, body, BasicProperties(headers={"trace": header}))
        reject(confirming, queue)
    for body in passers:
        confirming.basic_publish("", queue, body, BasicProperties(headers={"trace": header[:1]}))
        assert drain(confirming, queue) == [body]

    node.cli("dlq", "redrive", queue, "--wait-ms", "200")
    assert drain(confirming, queue) == bodies


@pytest.mark.parametrize("is_redriven", [False, True])
def test_returned_body_counts_beside_large_headers(node, confirming, is_redriven):
    queue = declare(confirming, max_length_bytes=1000, overflow="reject-publish")
    confirming.basic_publish("", queue, b"x", BasicProperties(headers={"trace": "h" * 2000}))
    confirming.basic_publish("", queue, b"x" * 900)

    for method, _, _ in [get(confirming, queue) for _ in range(2)]:
        confirming.basic_reject(method.delivery_tag, requeue=not is_redriven)
    assert confirming.queue_declare(queue, passive=True).method.message_count == (0 if is_redriven else 2)
    if is_redriven:
        node.cli("dlq", "redrive", queue)

    with pytest.raises(NackError):
        confirming.basic_publish("", queue, b"x" * 100)
    confirming.basic_publish("", queue, b"x" * 99)
