"""A queue is a topic: the HTTP API, the wire protocol and the command line see the same messages."""

import base64
import json

import pytest

from harness.nodes import Node, running
from support.clients import client
from support.queues import Queue, bodies, fresh_name, md5, text


def consume(node, queue):
    return node.http("GET", f"/v1/topics/{queue.name}/consume").json()


def test_an_sqs_message_is_consumed_over_http(node, create_json):
    queue = create_json()
    queue.send("hello", MessageGroupId="anna", MessageAttributes={"color": text("red")})
    message = consume(node, queue)
    assert (message["payload"], message["key"]) == ("hello", "anna")
    assert {"name": "color", "value": "red"} in message["headers"]
    assert queue.counts() == (0, 1, 0)
    node.http("POST", f"/v1/topics/{queue.name}/ack?receipt_handle={message['receipt_handle']}")
    assert queue.counts() == (0, 0, 0)


def test_an_sqs_message_is_consumed_over_the_wire(node, create_json):
    queue = create_json(fifo=True)
    queue.fill(["a", "b"], MessageGroupId="anna")
    rows = node.rows("sub", queue.name, "--ack", "--group", "default", "--count", "2")
    assert [(row["key"], row["value"]) for row in rows] == [("anna", "a"), ("anna", "b")]
    assert node.balance(queue.name) == {"produced": 2, "delivered": 2}


def test_native_messages_are_received_over_sqs(node, create_json):
    queue = create_json()
    node.http("POST", f"/v1/topics/{queue.name}/produce?key=anna", b"http", {"Mortar-Header-color": "red"})
    node.rows("pub", queue.name, "wire", "--key", "anna", "--header", "color=red")
    messages = queue.drain()
    assert [(message["Body"], message["MD5OfBody"]) for message in messages] == [(b, md5(b)) for b in ("http", "wire")]
    for message in messages:
        assert message["MessageAttributes"] == {"color": text("red")}
        assert message["Attributes"]["MessageGroupId"] == "anna"


def test_the_first_ten_valid_headers_are_attributes(node, create_json):
    queue, names = create_json(), [f"h{n:02}" for n in range(12)]
    node.rows("pub", queue.name, "x", *(f"--header={name}=v" for name in ["aws.reserved", *names]))
    assert queue.take()["MessageAttributes"] == dict.fromkeys(names[:10], text("v"))


@pytest.mark.parametrize("value", [b"\xff\xfe", b"a\0b"])
def test_a_value_that_is_no_valid_body_is_in_base64(node, create_json, value):
    queue = create_json()
    node.http("POST", f"/v1/topics/{queue.name}/produce", value)
    message, encoded = queue.take(), base64.b64encode(value).decode()
    assert (message["Body"], message["MD5OfBody"]) == (encoded, md5(encoded))
    assert message["MessageAttributes"] == {"mortarmq.encoding": text("base64")}


def test_any_topic_is_a_queue(node, sqs):
    queue = Queue(sqs, fresh_name())
    node.rows("topics", "create", queue.name, "--partitions", "4")
    node.rows("pub", queue.name, "{n}", "--count", "8")
    assert sqs.get_queue_url(QueueName=queue.name)["QueueUrl"] == queue.url
    queue.send("9")
    assert sorted(bodies(queue.drain())) == list("123456789")
    assert not [url for url in sqs.list_queues()["QueueUrls"] if "$" in url]


@pytest.mark.parametrize(("fifo", "order"), [(False, "none"), (True, "key")])
def test_attributes_are_settings(node, create_json, fifo, order):
    queue = create_json(fifo=fifo, VisibilityTimeout=7, MessageRetentionPeriod=60, MaximumMessageSize=2048)
    topic = node.http("GET", f"/v1/topics/{queue.name}").json()["settings"]
    assert {"partitions": 1, "retention_ms": 60_000, "max_message_bytes": 2048}.items() <= topic.items()
    group = f"/v1/topics/{queue.name}/groups/default"
    expected = {"lease_ms": 7000, "order": order, "max_attempts": 0, "retry_backoff_base_ms": 0}
    assert (expected | {"max_passed_over": 120_000}).items() <= node.http("GET", group).json()["settings"].items()
    node.http("PATCH", group, {"lease_ms": 9000})
    assert queue.attributes()["VisibilityTimeout"] == "9"


def test_a_native_topic_keeps_its_order_whatever_its_name(node, create_json):
    queue = Queue(create_json().sqs, f"{fresh_name()}.fifo")
    node.http("POST", "/v1/topics", {"name": queue.name, "partitions": 1, "order": "none"})
    queue.fill(["a", "b"])
    assert bodies([queue.take(), queue.take()]) == ["a", "b"]


def test_values_below_the_native_ranges(node, create_json):
    queue = create_json(VisibilityTimeout=0)
    queue.send()
    assert consume(node, queue)["lease_ms"] <= 1000
    assert queue.take()["Attributes"]["ApproximateReceiveCount"] == "2"
    assert node.cli("topics", "set", queue.name, "retention_ms=60000").returncode != 0
    assert queue.attributes()["MessageRetentionPeriod"] == "345600"


@pytest.mark.parametrize("change", ["schema", "delay"])
def test_a_target_that_cannot_take_any_message_counts_as_missing(node, create_json, change):
    target = create_json()
    source = create_json(RedrivePolicy=target.redrive_policy())
    if change == "schema":
        node.http("PATCH", f"/v1/topics/{target.name}", {"schema": {"type": "object"}})
    else:
        node.http("POST", f"/v1/topics/{create_json().name}/children", {"child": target.name, "delay_ms": 1000})
    source.send()
    assert [len(source.receive(VisibilityTimeout=0)) for _ in range(3)] == [1, 1, 1]
    assert target.counts() == (0, 0, 0)


def test_a_receive_is_empty_at_the_limit_of_unsettled_messages(node, create_json):
    queue = create_json()
    node.http("PATCH", f"/v1/topics/{queue.name}/groups/default", {"max_passed_over": 2})
    queue.fill(list("abc"))
    a, _ = queue.receive()
    assert queue.receive() == []
    queue.delete(a)
    assert bodies(queue.receive()) == ["c"]


def test_a_dead_letter_has_the_native_headers(node, create_json):
    target = create_json()
    source = create_json(RedrivePolicy=target.redrive_policy())
    source.send()
    source.change(source.take(), 0)
    names = {header["name"] for header in consume(node, target)["headers"]}
    assert {f"mortarmq-dlq-{name}" for name in ("path", "attempts", "reason", "error", "origin")} <= names


def test_a_republished_dead_letter_does_not_move_back(node, create_json):
    target = create_json()
    source = create_json(RedrivePolicy=target.redrive_policy())
    source.send()
    source.change(source.take(), 0)

    received = consume(node, target)["headers"]
    headers = {f"Mortar-Header-{it['name']}": it["value"] for it in received if "-dlq-" in it["name"]}
    node.http("POST", f"/v1/topics/{target.name}/produce", b"forged", headers)
    target.sqs.start_message_move_task(SourceArn=target.arn)

    assert target.await_move_task().get("FailureReason") == "CouldNotDetermineMessageSource"
    assert source.counts() == (0, 0, 0)
    assert target.take()["Body"] == "forged"


def test_trace_shows_each_receive(node, create_json):
    queue = create_json()
    message_id = queue.send()["MessageId"]
    queue.change(queue.take(), 0)
    queue.delete(queue.take())
    rows = node.rows("trace", message_id)
    assert [row["stage"] for row in rows] == ["stored", "leased", "lease_ended", "leased", "acked"]
    assert rows == node.rows("trace", queue.name, "0", "1")


def test_state_and_handles_survive_a_kill(tmp_path):
    node = Node(tmp_path)
    with running(node):
        sqs = client(node.endpoint)
        target = Queue.create(sqs, fifo=True)
        queue = Queue.create(sqs, fifo=True, RedrivePolicy=target.redrive_policy(3), VisibilityTimeout=600)
        queue.tag_queue(Tags={"team": "a"})
        sent, message = queue.send(), queue.take(ReceiveRequestAttemptId="attempt")
        attributes = queue.attributes()
    with running(node):
        queue = Queue(client(node.endpoint), queue.name)
        assert (queue.attributes(), queue.list_queue_tags()) == (attributes, {"Tags": {"team": "a"}})
        assert json.loads(attributes["RedrivePolicy"]) == target.redrive_policy(3)
        assert queue.send() == sent
        assert queue.receive(ReceiveRequestAttemptId="attempt") == [message]
        queue.delete(message)
        assert node.balance(queue.name) == {"produced": 1, "delivered": 1}
