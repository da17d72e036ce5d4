"""The default exchange validates the schema of each queue that a message names."""

import pytest
from pika import BasicProperties

from support import drain, refused

SMALL = b'{"id":1}'
# It is validated on another thread.
LARGE = b'{"id":2,"text":"' + b"x" * 50_000 + b'"}'


@pytest.fixture
def typed(node, name):
    schema = {"type": "object", "required": ["id"]}
    node.http("POST", "/v1/topics", {"name": f"{name}.typed", "partitions": 1, "schema": schema})
    return f"{name}.typed"


@pytest.mark.parametrize("padding", [0, 5000])
def test_valid_messages_keep_their_order(channel, typed, padding):
    bodies = [SMALL, LARGE, SMALL] * 3
    for body in bodies:
        channel.basic_publish("", typed, body, BasicProperties(headers={"padding": "x" * padding}))

    assert drain(channel, typed) == bodies


def test_an_invalid_copy_refuses_the_message(channel, confirming, queue, typed):
    properties = BasicProperties(headers={"BCC": ["missing", typed]})
    confirming.basic_publish("", queue, SMALL, properties)
    with refused(406, "id"):
        confirming.basic_publish("", queue, b"{}", properties)

    assert drain(channel, queue) == drain(channel, typed) == [SMALL]


def test_an_invalid_message_refuses_its_transaction(channel, confirming, queue, typed):
    def commit(body):
        channel.basic_publish("amq.direct", "unbound", b"text")
        channel.basic_publish("", queue, b"text")
        channel.basic_publish("", typed, body)
        channel.tx_commit()

    channel.tx_select()
    commit(LARGE)
    with refused(406, "id"):
        commit(b"{}")

    assert (drain(confirming, queue), drain(confirming, typed)) == ([b"text"], [LARGE])
