"""Exchanges, limits and dead letters."""

import time

import pytest
from pika import BasicProperties
from pika.exceptions import NackError, UnroutableError

from harness import until
from support import declare, drain, get, ready, refused

KEYS = ["", "a", "a.b", "a.b.c", "a..c", "b.c"]


@pytest.mark.parametrize(
    ("pattern", "matched"),
    [
        ("#", KEYS),
        ("", [""]),
        ("*", ["a"]),
        ("a.#", ["a", "a.b", "a.b.c", "a..c"]),
        ("a.*.c", ["a.b.c", "a..c"]),
        ("#.b.#.#", ["a.b", "a.b.c", "b.c"]),
    ],
)
def test_topic_patterns(confirming, queue, pattern, matched):
    confirming.exchange_declare(queue, "topic")
    confirming.queue_bind(queue, queue, pattern)
    for key in KEYS:
        confirming.basic_publish(queue, key, key)

    assert drain(confirming, queue) == [key.encode() for key in matched]


@pytest.mark.parametrize(
    ("arguments", "matched"),
    [
        ({"a": 1, "b": True}, b"1"),
        ({"x-match": "any", "a": 1, "b": True}, b"01"),
        ({"x-match": "all", "x-c": "yes"}, b"0123"),
        ({"x-match": "all-with-x", "x-c": "yes"}, b"2"),
        ({"x-match": "any"}, b""),
    ],
    ids=str,
)
def test_headers(confirming, queue, arguments, matched):
    confirming.exchange_declare(queue, "headers")
    confirming.queue_bind(queue, queue, arguments=arguments)
    for number, headers in enumerate([{"a": 1}, {"a": 1, "b": True}, {"a": 2, "x-c": "yes"}, None]):
        confirming.basic_publish(queue, "", str(number), BasicProperties(headers=headers))

    assert b"".join(drain(confirming, queue)) == matched


@pytest.mark.parametrize("size", [256, 5000, 60_000])
def test_a_long_match_value(confirming, queue, size):
    values = ["v" * (size - 1) + end for end in "ab"]
    confirming.exchange_declare(queue, "headers")
    confirming.queue_bind(queue, queue, arguments={"text": values[0]})
    for value in (*values, values[0][:255]):
        confirming.basic_publish(queue, "", value[-1], BasicProperties(headers={"text": value}))
    assert drain(confirming, queue) == [b"a"]

    confirming.queue_unbind(queue, queue, arguments={"text": values[0]})
    confirming.basic_publish(queue, "", "a", BasicProperties(headers={"text": values[0]}))
    assert drain(confirming, queue) == []


def test_every_header_is_matched_behind_another_exchange(confirming, queue):
    entry = f"{queue}.entry"
    confirming.exchange_declare(entry, "fanout")
    confirming.exchange_declare(queue, "headers")
    confirming.exchange_bind(queue, entry)
    confirming.queue_bind(queue, queue, arguments={"the-longest-name": 7})

    for value in (7, 8):
        headers = {str(number): "" for number in range(200)} | {"the-longest-name": value}
        confirming.basic_publish(entry, "", str(value), BasicProperties(headers=headers))
    assert drain(confirming, queue) == [b"7"]


def test_bindings_with_other_arguments_are_separate(confirming, queue):
    confirming.exchange_declare(queue, "fanout")
    variants = [{"team": "a"}, None, {"team": "b"}]
    for arguments in variants:
        confirming.queue_bind(queue, queue, arguments=arguments)

    for number, arguments in enumerate(variants):
        confirming.queue_unbind(queue, queue, queue, arguments)
        confirming.basic_publish(queue, "", str(number))
    assert drain(confirming, queue) == [b"0", b"1"]


def test_a_cycle_of_exchanges_stores_one_copy(confirming, queue):
    first, second = f"{queue}.1", f"{queue}.2"
    for exchange in (first, second):
        confirming.exchange_declare(exchange, "fanout")
        confirming.queue_bind(queue, exchange)
    confirming.exchange_bind(first, second)
    confirming.exchange_bind(second, first)

    confirming.basic_publish(first, "", "x")
    assert drain(confirming, queue) == [b"x"]


def test_an_alternate_exchange_can_be_declared_later(confirming, queue):
    confirming.exchange_declare(queue, arguments={"alternate-exchange": f"{queue}.rest"})
    with pytest.raises(UnroutableError):
        confirming.basic_publish(queue, "key", "early", mandatory=True)

    confirming.exchange_declare(f"{queue}.rest", "fanout", internal=True)
    confirming.queue_bind(queue, f"{queue}.rest")
    confirming.basic_publish(queue, "key", "late", mandatory=True)
    assert drain(confirming, queue) == [b"late"]


def test_an_auto_delete_exchange_ends_with_its_last_binding(channel, queue):
    channel.exchange_declare(queue, auto_delete=True)
    channel.queue_bind(queue, queue)
    channel.queue_delete(queue)

    with refused(404):
        channel.exchange_declare(queue, passive=True)


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("other_headers", [0, 60])
def test_a_delayed_exchange(confirming, queue, other_headers):
    confirming.exchange_declare(queue, "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    confirming.queue_bind(queue, queue)

    headers = {f"h{number}": 1 for number in range(other_headers)} | {"x-delay": 1000}
    sent_at = time.monotonic()
    confirming.basic_publish(queue, "", "x", BasicProperties(headers=headers))
    get(confirming, queue)
    assert time.monotonic() - sent_at > 0.95

    with refused(406, "delay"):
        confirming.exchange_bind(queue, "amq.topic")


def test_priorities(confirming):
    queue = declare(confirming, max_priority=3)
    for priority in (1, None, 3, 9, 2):
        confirming.basic_publish("", queue, str(priority), BasicProperties(priority=priority))

    assert drain(confirming, queue) == [b"3", b"9", b"2", b"1", b"None"]


def test_a_full_queue_drops_its_oldest_or_refuses(confirming):
    dropping = declare(confirming, max_length=2)
    for body in "abc":
        confirming.basic_publish("", dropping, body)
    assert drain(confirming, dropping) == [b"b", b"c"]

    refusing = declare(confirming, max_length=1, overflow="reject-publish")
    confirming.basic_publish("", refusing, "a")
    with pytest.raises(NackError):
        confirming.basic_publish("", refusing, "b")

    get(confirming, refusing)
    confirming.basic_publish("", refusing, "c")
    assert drain(confirming, refusing) == [b"c"]


def test_a_ttl_of_zero_reaches_only_a_waiting_consumer(confirming):
    queue = declare(confirming, message_ttl=0)
    confirming.basic_publish("", queue, "missed")
    until(lambda: ready(confirming, queue) == 0)

    messages = confirming.consume(queue, inactivity_timeout=0.1)
    assert next(messages)[2] is None
    confirming.basic_publish("", queue, "awaited")
    assert until(lambda: next(messages)[2]) == b"awaited"


@pytest.mark.parametrize(
    ("reason", "arguments", "requeues"),
    [
        ("rejected", {}, [False]),
        ("expired", {"message_ttl": 50}, []),
        ("maxlen", {"max_length": 0}, []),
        ("delivery_limit", {"queue_type": "quorum", "delivery_limit": 1}, [True, True]),
    ],
)
def test_a_dead_letter_says_why_it_died(confirming, queue, reason, arguments, requeues):
    source = declare(confirming, dead_letter_exchange="amq.direct", **arguments)
    confirming.queue_bind(queue, "amq.direct", source)
    confirming.basic_publish("", source, "x", BasicProperties(expiration="600000", headers={"mine": 1}))
    for requeue in requeues:
        confirming.basic_reject(get(confirming, source)[0].delivery_tag, requeue)

    method, properties, body = get(confirming, queue)
    assert (method.exchange, method.routing_key, body, properties.expiration) == ("amq.direct", source, b"x", None)
    assert (properties.headers["mine"], properties.headers["x-first-death-reason"]) == (1, reason)

    (death,) = properties.headers["x-death"]
    assert death.pop("time")
    route = {"exchange": "", "routing-keys": [source], "queue": source}
    assert death == route | {"count": 1, "reason": reason, "original-expiration": "600000"}


def test_a_retry_loop_counts_its_rounds(confirming, name):
    waiting = declare(confirming, message_ttl=20, dead_letter_exchange="", dead_letter_routing_key=name)
    confirming.queue_declare(name, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": waiting})
    confirming.basic_publish("", name, "x")
    for _ in range(3):
        confirming.basic_reject(get(confirming, name)[0].delivery_tag, requeue=False)

    deaths = get(confirming, name)[1].headers["x-death"]
    assert [(death["queue"], death["count"]) for death in deaths] == [(waiting, 3), (name, 3)]
