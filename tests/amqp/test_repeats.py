"""A program can repeat its declarations, on any protocol, although it lacks a grant to make them."""

import json
import os

import pytest

from harness.nodes import Node, request, running, token, token_entry

pytestmark = pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")

ROUTE = {"dead_letter_exchange": "", "dead_letter_routing_key": "failed"}
TOKENS = [
    token_entry("admin", admin=[]),
    token_entry("producer", create=["*"], produce=["*"]),
    token_entry("worker", produce=["*"], consume=["*"]),
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("repeats"), amqp=True, listen_sqs="off", tokens=TOKENS)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def url(node):
    return f"amqp://admin:{token('admin')}@{node.address('amqp')}"


@pytest.fixture
def call(node, name):
    """Returns the status of a request. The producer owns the topic `name`, and an admin has set its route."""

    def call(user, method, path, body):
        headers = {"Authorization": f"Bearer {token(user)}", "Content-Type": "application/json"}
        return request(node.ports["http"], method, f"/v1/topics{path}", json.dumps(body).encode(), headers).status

    assert call("producer", "POST", "", {"name": name}) == 201
    assert call("admin", "PATCH", f"/{name}", ROUTE) == 200
    return call


def test_http_create(call, name):
    assert call("producer", "POST", "", {"name": name} | ROUTE) == 409
    assert call("producer", "POST", "", {"name": f"{name}-new"} | ROUTE) == 403


def test_http_change(call, name):
    for same in (ROUTE, ROUTE | {"ttl_ms": 1000}, {"dead_letter_exchange": ""}, {"dead_letter_routing_key": "failed"}):
        assert call("producer", "PATCH", f"/{name}", same) == 200, same
    for setting in ROUTE:
        assert call("producer", "PATCH", f"/{name}", {setting: "other"}) == 403


@pytest.mark.usefixtures("call")
def test_wire_declare(node, name):
    def declare(topic, key):
        settings = ("--set", "dead_letter_exchange=", "--set", f"dead_letter_routing_key={key}")
        return node.cli("topics", "create", topic, *settings, "--token", token("producer"))

    assert declare(name, "failed").stdout.startswith("existed")
    assert declare(name, "other").stdout.startswith("mismatch")
    assert "needs a consume grant" in declare(f"{name}-new", "failed").stderr


def test_amqp_declare(node, connect, name):
    for user in ("admin", "producer"):
        channel = connect(f"amqp://{user}:{token(user)}@{node.address('amqp')}").channel()
        channel.exchange_declare(name, arguments={"alternate-exchange": "rest"})
        channel.queue_declare(name, arguments={"x-dead-letter-exchange": name})


def test_schedule(call, name):
    def put(user, payload):
        return call(user, "PUT", f"/{name}/schedules/tick", {"cron": "0 0 1 1 *", "message": {"payload": payload}})

    assert [put("admin", 1), put("worker", 1), put("worker", 2)] == [201, 200, 403]
