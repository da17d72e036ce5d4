"""Every protocol logs its changes with their caller."""

import json
import signal

import pytest

from harness import until
from harness.nodes import Node, running, token, token_entry
from support.clients import client
from support.keys import SECRET, key
from support.queues import Queue


@pytest.fixture
def node(tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("app", create=["*"], produce=["*"], consume=["*"])]
    node = Node(tmp_path, tokens=tokens, sqs_secret=SECRET, log_format="json")
    with running(node):
        yield node


def assert_logged(node, caller, expected):
    def read():
        complete = (node.directory / "log").read_text().split("\n")[:-1]
        return [json.loads(line) for line in complete if "mortarmq::audit" in line]

    until(lambda: len(read()) >= len(expected))
    assert [f"{line['message']} {line['fields']['subject']}" for line in read()] == expected
    assert {(line["fields"]["caller"], line["fields"]["outcome"]) for line in read()} == {(caller, "done")}
    return read()


def test_http(node):
    steps = [
        ("POST", "users", {"username": "anna", "password": "hunter2"}, "create user anna"),
        ("PUT", "users/anna/grants", {"grants": [{"action": "admin"}]}, "set grants anna"),
        ("PUT", "users/anna/password", {"new_password": "hunter3"}, "set password anna"),
        ("DELETE", "users/anna", None, "delete user anna"),
        ("POST", "topics", {"name": "a"}, "create topic a"),
        ("POST", "topics", {"name": "b"}, "create topic b"),
        # More than the rate limit of other log lines.
        *[("PATCH", "topics/a", {"retention_ms": 0}, "change topic a")] * 101,
        ("PATCH", "topics/a", {"owner": "app"}, "transfer topic a"),
        ("POST", "topics/a/children", {"child": "b"}, "attach a"),
        ("DELETE", "topics/a/children/b", None, "detach a"),
        ("POST", "topics/a/dlq", {"action": "purge", "dry_run": True}, None),
        ("POST", "topics/a/dlq", {"action": "purge"}, "purge dead letters a"),
        ("POST", "topics/a/groups/default/seek", {"to": "latest"}, "seek a"),
        ("DELETE", "topics/a/groups/default", None, "delete group a"),
        ("DELETE", "topics/a", None, "delete topic a"),
    ]
    for method, path, body, _ in steps:
        node.http(method, f"/v1/{path}", body)

    assert_logged(node, "admin", [line for *_, line in steps if line])
    assert not any(secret in (node.directory / "log").read_text() for secret in ("hunter", "argon2"))


def test_forced_schema(node):
    node.http("POST", "/v1/topics", {"name": "a"})
    node.http("PATCH", "/v1/topics/a", {"schema": {"type": "string"}})
    node.http("PATCH", "/v1/topics/a", {"schema": {"type": "integer"}, "schema_force": True})

    _, *changes = assert_logged(node, "admin", ["create topic a", "change topic a", "change topic a"])
    assert [json.loads(line["fields"]["details"])["schema_force"] for line in changes] == [False, True]


def test_wire(node):
    for command in "delete a", "create a", "create a", "create A", "delete a":
        node.cli("topics", *command.split(), "--token", token("app"))

    assert_logged(node, "app", ["create topic a", "delete topic a"])


def test_sqs(node):
    sqs = client(node.endpoint, key("app"))
    target = Queue.create(sqs, "a")
    Queue.create(sqs, "b").configure(RedrivePolicy=target.redrive_policy())
    sqs.start_message_move_task(SourceArn=target.arn)
    target.purge_queue()
    target.delete_queue()

    expected = ["create topic a", "create topic b", "change topic b", "start move task a", "purge a", "delete topic a"]
    assert_logged(node, "app", expected)


def test_reload(node):
    node.config["tokens"][1] = token_entry("ops", admin=[])
    node.config_file.write_text(json.dumps(node.config))
    node.send_signal(signal.SIGHUP)

    assert_logged(node, "(configuration)", ["remove credential app", "add credential ops"])
