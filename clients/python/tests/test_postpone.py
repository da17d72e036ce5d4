"""Postponing costs no attempt, and never becomes an ack."""

import time
from contextlib import suppress
from datetime import timedelta

import pytest

from harness import until
from mortarmq import Delivery, Postpone, Retry, sqlite


def test_postpone_costs_no_attempt(client, topic, drain):
    client.update_group(topic, max_attempts=1)
    client.publish(topic, 1)
    attempts = []

    def handle(message):
        attempts.append(message.attempt)
        if len(attempts) == 1:
            raise Postpone(delay=0.3)
        if len(attempts) == 2:
            with suppress(Exception):
                message.postpone(0)

    started = time.monotonic()
    drain(topic, handle)
    assert time.monotonic() - started >= 0.3
    assert attempts == [1, 1, 1]
    assert client.get_group(topic)["delivered"] == 1


def test_longest_postponement(client, topic, start):
    longest = timedelta(days=100 * 365)
    with pytest.raises(ValueError, match="delay must be"):
        Postpone(longest + timedelta(seconds=1))

    client.publish(topic, 1)
    start(topic, lambda message: message.postpone(longest))
    until(lambda: client.get_group(topic)["scheduled"] == 1)


def test_returned_postpone_is_no_ack(client, topic, drain):
    client.publish(topic, 1)
    with pytest.raises(TypeError, match="instead of raising"):
        drain(topic, lambda message: Postpone(1))
    assert client.get_group(topic)["depth"] == 1


def test_caught_postpone_records_no_key(tmp_path):
    @sqlite.idempotent(tmp_path / "db", scope="test", key=lambda message: 1)
    def handle(message, db):
        with suppress(Exception):
            message.postpone(1)

    for _ in range(2):
        with pytest.raises(Postpone):
            handle(Delivery(b"1"))


def test_timestamp_as_a_delay_is_refused():
    for control in (Postpone, lambda delay: Retry(delay=delay), lambda delay: Postpone(delay, pause_task=True)):
        with pytest.raises(ValueError, match="looks like a timestamp"):
            control(time.time())


@pytest.mark.parametrize("option", ["pause_task", "pause_key"])
def test_plain_worker_cannot_pause(client, topic, drain, option):
    def handle(message):
        raise Postpone(1, **{option: True})

    client.update_group(topic, max_attempts=1)
    client.publish(topic, 1)
    drain(topic, handle)
    (letter,) = client.list_dead_letters(topic)
    assert f"only a task can use {option}" in letter.error
