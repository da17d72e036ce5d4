"""Names, listing, attributes, tags and permissions."""

import json
import time

import pytest

from harness import until
from harness.nodes import Node, running
from support.clients import client
from support.queues import ACCOUNT, INVALID, NO_QUEUE, Queue, bodies, fresh_name, output, rejected

RANGES = {
    "VisibilityTimeout": (0, 43200),
    "MessageRetentionPeriod": (60, 1209600),
    "MaximumMessageSize": (1024, 1048576),
    "DelaySeconds": (0, 900),
    "ReceiveMessageWaitTimeSeconds": (0, 20),
    "KmsDataKeyReusePeriodSeconds": (60, 86400),
}
FIFO_DEFAULTS = {
    "FifoQueue": "true",
    "ContentBasedDeduplication": "false",
    "DeduplicationScope": "queue",
    "FifoThroughputLimit": "perQueue",
}


def test_create_compares_only_the_given_attributes(create):
    queue = create(VisibilityTimeout=5, DelaySeconds=1)
    assert create(queue.name).url == create(queue.name, DelaySeconds=1).url == queue.url
    with rejected("QueueAlreadyExists"):
        create(queue.name, VisibilityTimeout=6)
    with rejected("QueueAlreadyExists"):
        create(queue.name.upper())
    assert queue.attributes()["VisibilityTimeout"] == "5"


def test_names(sqs, create):
    for queue in create(fresh_name().ljust(78, "Z") + "_-"), create(fresh_name().ljust(75, "z"), fifo=True):
        assert sqs.get_queue_url(QueueName=queue.name)["QueueUrl"] == queue.url
    for name in "x" * 81, "a b", "a.b", "a/b", "é", "$dlq", "plain.fifo":
        with rejected(INVALID):
            sqs.create_queue(QueueName=name)
    for name in "no-suffix", "x" * 76 + ".fifo", "a.b.fifo":
        with rejected(INVALID):
            sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"})
    with rejected("MissingParameter"):
        sqs.create_queue()


def test_only_the_last_segment_of_a_url_counts(sqs, create):
    queue = create()
    for url in queue.name, f"/queue/{queue.name}", f"{sqs.meta.endpoint_url}/123456789012/{queue.name}":
        sqs.send_message(QueueUrl=url, MessageBody="x")
    assert queue.counts() == (3, 0, 0)


def test_public_url_and_region(tmp_path):
    node = Node(tmp_path, sqs_public_url="http://127.0.0.1:1", sqs_region="eu-west-3")
    with running(node):
        sqs = client(node.endpoint)
        assert sqs.create_queue(QueueName="jobs")["QueueUrl"] == f"http://127.0.0.1:1/{ACCOUNT}/jobs"
        assert Queue(sqs, "jobs").attributes()["QueueArn"] == f"arn:aws:sqs:eu-west-3:{ACCOUNT}:jobs"


def test_listing_is_sorted_and_paged(sqs, create):
    prefix = fresh_name()
    urls = sorted(create(f"{prefix}-{letter}").url for letter in "cadb")
    assert output(sqs.list_queues(QueueNamePrefix=prefix)) == {"QueueUrls": urls}
    assert output(sqs.list_queues(QueueNamePrefix=prefix + "x")) == {}
    for size, expected in (2, [urls[:2], urls[2:]]), (3, [urls[:3], urls[3:]]), (1000, [urls]):
        pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=prefix, PaginationConfig={"PageSize": size})
        assert [page["QueueUrls"] for page in pages] == expected
    for size in 0, 1001:
        with rejected(INVALID):
            sqs.list_queues(MaxResults=size)


def test_a_deleted_queue_can_be_created_again_at_once(sqs, create):
    queue = create()
    queue.send()
    old = queue.take()
    assert queue.delete_queue() == {}
    for action in queue.delete_queue, queue.purge_queue, queue.send, queue.receive, queue.attributes:
        with rejected(NO_QUEUE):
            action()
    with rejected(NO_QUEUE):
        sqs.get_queue_url(QueueName=queue.name)
    assert create(queue.name).counts() == (0, 0, 0)
    queue.send()
    with rejected("ReceiptHandleIsInvalid"):
        queue.delete(old)
    assert queue.counts() == (1, 0, 0)


def test_deleting_the_group_repeats_nothing(node, create):
    queue = create()
    queue.send("done")
    queue.delete_message(ReceiptHandle=queue.receive()[0]["ReceiptHandle"])

    assert "topics purge" in node.cli("groups", "delete", f"{queue.name}/default", "--yes").stderr
    assert queue.counts() == (0, 0, 0)


def test_counts_are_exact_and_a_purge_removes_everything(node, create):
    queue = create()
    queue.fill(list("abcde"))
    queue.send(DelaySeconds=900)
    queue.receive(MaxNumberOfMessages=2)
    assert queue.counts() == (3, 2, 1)
    assert node.balance(queue.name) == {"produced": 6, "depth": 6}
    assert queue.purge_queue() == queue.purge_queue() == {}
    assert queue.counts() == (0, 0, 0)
    assert node.balance(queue.name) == {"produced": 6, "dropped": 6}
    queue.send("after")
    assert bodies(queue.receive()) == ["after"]


@pytest.mark.parametrize("fifo", [False, True])
def test_default_attributes(create, fifo):
    queue = create(fifo=fifo)
    found = queue.attributes()
    for name in "CreatedTimestamp", "LastModifiedTimestamp":
        assert abs(int(found.pop(name)) - time.time()) < 120
    assert found == {
        "VisibilityTimeout": "30",
        "MessageRetentionPeriod": "345600",
        "MaximumMessageSize": "1048576",
        "DelaySeconds": "0",
        "ReceiveMessageWaitTimeSeconds": "0",
        "SqsManagedSseEnabled": "false",
        "QueueArn": queue.arn,
        "ApproximateNumberOfMessages": "0",
        "ApproximateNumberOfMessagesNotVisible": "0",
        "ApproximateNumberOfMessagesDelayed": "0",
    } | (FIFO_DEFAULTS if fifo else {})


def test_only_requested_attributes_are_returned(create):
    queue = create()
    assert queue.get_queue_attributes(AttributeNames=["QueueArn", "Policy"]) == {"Attributes": {"QueueArn": queue.arn}}
    assert queue.get_queue_attributes(AttributeNames=["RedrivePolicy"]) == queue.get_queue_attributes() == {}
    with rejected("InvalidAttributeName"):
        queue.get_queue_attributes(AttributeNames=["Unknown"])


@pytest.mark.parametrize("name", RANGES)
def test_attribute_ranges(sqs, create, name):
    low, high = RANGES[name]
    queue = create(**{name: low})
    assert queue.attributes()[name] == str(low)
    queue.configure(**{name: high})
    unborn = fresh_name()
    for value in low - 1, high + 1, "soon", "1.5":
        with rejected("InvalidAttributeValue"):
            queue.configure(**{name: value})
        with rejected("InvalidAttributeValue"):
            create(unborn, **{name: value})
    assert queue.attributes()[name] == str(high)
    with rejected(NO_QUEUE):
        sqs.get_queue_url(QueueName=unborn)


@pytest.mark.parametrize(
    ("fifo", "name", "value", "code"),
    [
        (False, "Unknown", "1", "InvalidAttributeName"),
        (False, "QueueArn", "x", "InvalidAttributeName"),
        (False, "ApproximateNumberOfMessages", "1", "InvalidAttributeName"),
        (False, "FifoQueue", "false", "InvalidAttributeName"),
        (False, "ContentBasedDeduplication", "true", "InvalidAttributeName"),
        (False, "DeduplicationScope", "queue", "InvalidAttributeName"),
        (False, "FifoThroughputLimit", "perQueue", "InvalidAttributeName"),
        (False, "SqsManagedSseEnabled", "yes", "InvalidAttributeValue"),
        (False, "Policy", "{", "InvalidAttributeValue"),
        pytest.param(False, "Policy", {"Id": "x" * 8192}, "InvalidAttributeValue", id="long-policy"),
        (True, "FifoQueue", "false", "InvalidAttributeValue"),
        (True, "ContentBasedDeduplication", "1", "InvalidAttributeValue"),
        (True, "DeduplicationScope", "topic", "InvalidAttributeValue"),
        (True, "FifoThroughputLimit", "none", "InvalidAttributeValue"),
    ],
)
def test_a_rejected_change_changes_nothing(create, fifo, name, value, code):
    queue = create(fifo=fifo)
    before = queue.attributes()
    with rejected(code):
        queue.configure(VisibilityTimeout=7, MessageRetentionPeriod=600, **{name: value})
    assert queue.attributes() == before


def test_stored_attributes_are_read_back_and_removed(create):
    queue = create(fifo=True, ContentBasedDeduplication="TRUE", SqsManagedSseEnabled="False")
    stored = {
        "Policy": '{"Version":"2012-10-17","Statement":[{"Sid":"a<&>","Effect":"Allow","Action":"SQS:*"}]}',
        "DeduplicationScope": "messageGroup",
        "FifoThroughputLimit": "perMessageGroupId",
    }
    queue.configure(**stored)
    expected = stored | {"ContentBasedDeduplication": "true", "SqsManagedSseEnabled": "false"}
    assert expected.items() <= queue.attributes().items()
    queue.configure(Policy="", KmsMasterKeyId="")
    assert not {"Policy", "KmsMasterKeyId"} & queue.attributes().keys()


def test_protection_that_would_have_no_effect_is_refused(create):
    queue = create()
    denial = {"Effect": "Deny", "Action": "SQS:*"}
    policies = [{"Policy": {"Statement": statements}} for statements in (denial, [{"Effect": "Allow"}, denial])]
    for attributes in [{"KmsMasterKeyId": "key"}, {"SqsManagedSseEnabled": True}, *policies]:
        for request in create, queue.configure:
            with rejected("InvalidAttributeValue"):
                request(**attributes)


def test_a_change_updates_only_the_time_of_modification(create_json):
    queue = create_json()
    created = queue.attributes()["CreatedTimestamp"]
    until(lambda: time.time() > int(created) + 1.2)
    queue.configure(DelaySeconds=1)
    found = queue.attributes()
    assert int(found["LastModifiedTimestamp"]) > int(found["CreatedTimestamp"]) == int(created)


def test_tags(sqs, create):
    queue = Queue(sqs, fresh_name())
    sqs.create_queue(QueueName=queue.name, tags={"team": "a", "empty": ""})
    queue.tag_queue(Tags={"team": "b", "é" * 128: "ü" * 256})
    assert queue.list_queue_tags() == {"Tags": {"team": "b", "empty": "", "é" * 128: "ü" * 256}}
    queue.untag_queue(TagKeys=["team", "empty", "é" * 128, "unknown"])
    for tags in {"k" * 129: "v"}, {"": "v"}, {"k": "v" * 257}, {str(n): "v" for n in range(51)}:
        with rejected(INVALID):
            queue.tag_queue(Tags=tags)
    assert queue.list_queue_tags() == {}
    full = {str(n): "v" for n in range(50)}
    queue.tag_queue(Tags=full)
    with rejected(INVALID):
        queue.tag_queue(Tags={"one more": "v"})
    assert queue.list_queue_tags() == {"Tags": full}


def test_permissions_edit_the_policy(create):
    queue = create()
    first, second = "111111111111", "222222222222"
    queue.add_permission(Label="one", AWSAccountIds=[first], Actions=["SendMessage"])
    queue.add_permission(Label="two", AWSAccountIds=[first, second], Actions=["SendMessage", "ReceiveMessage"])
    one, two = json.loads(queue.attributes()["Policy"])["Statement"]
    assert first in one.pop("Principal")["AWS"]
    assert one == {"Sid": "one", "Effect": "Allow", "Action": "SQS:SendMessage", "Resource": queue.arn}
    assert (two["Action"], len(two["Principal"]["AWS"])) == (["SQS:SendMessage", "SQS:ReceiveMessage"], 2)
    with rejected(INVALID):
        queue.add_permission(Label="one", AWSAccountIds=[first], Actions=["DeleteMessage"])
    for action in "RemovePermission", "DeleteQueue":
        with rejected(INVALID, action):
            queue.add_permission(Label="three", AWSAccountIds=[first], Actions=["SendMessage", action])
    with rejected(INVALID):
        queue.remove_permission(Label="three")
    queue.remove_permission(Label="one")
    assert json.loads(queue.attributes()["Policy"])["Statement"] == [two]
    queue.remove_permission(Label="two")
    assert "Policy" not in queue.attributes()


def test_a_full_catalog_is_over_the_limit(tmp_path):
    node = Node(tmp_path)
    with running(node):
        for n in range(64):
            node.http("POST", "/v1/topics", {"name": f"wide{n}", "partitions": 1024})  # 65,536 in all
        with rejected("OverLimit"):
            Queue.create(client(node.endpoint))
