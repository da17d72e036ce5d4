"""Order, deduplication and receive attempts of FIFO queues."""

import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.queues import INVALID, bodies, md5, rejected, text


def test_ids_and_sequence_numbers(create):
    queue = create(fifo=True)
    ids = {"MessageGroupId": "!" + "g" * 126 + "~", "MessageDeduplicationId": "<" + "d" * 126 + "&"}
    sent = [queue.send("a", **ids), queue.send("b")]
    assert [int(result["SequenceNumber"]) for result in sent] == [10**19 + 1, 10**19 + 2]
    assert (ids | {"SequenceNumber": sent[0]["SequenceNumber"]}).items() <= queue.take()["Attributes"].items()


def test_invalid_sends_store_nothing(create):
    queue = create(fifo=True)
    with rejected("MissingParameter"):
        queue.send_message(MessageBody="x", MessageDeduplicationId="d")
    with rejected(INVALID):
        queue.send_message(MessageBody="x", MessageGroupId="g")
    with rejected(INVALID):
        queue.send(DelaySeconds=1)
    for bad in "i" * 129, "a b", "é":
        for name in "MessageGroupId", "MessageDeduplicationId":
            with rejected(INVALID):
                queue.send(**{name: bad})
        with rejected(INVALID):
            queue.receive(ReceiveRequestAttemptId=bad)
    group, deduplication = {"MessageGroupId": "g"}, {"MessageDeduplicationId": "d"}
    for partial in group, deduplication:
        entries = [{"Id": "a", "MessageBody": "a"} | group | deduplication, {"Id": "b", "MessageBody": "b"} | partial]
        with rejected(INVALID):
            queue.send_message_batch(Entries=entries)
    assert queue.counts() == (0, 0, 0)


def test_a_delay_of_zero_leaves_that_of_the_queue(create):
    queue = create(fifo=True, DelaySeconds=900)
    queue.send(DelaySeconds=0)
    assert (queue.receive(), queue.counts()) == ([], (0, 0, 1))


def test_a_leased_message_blocks_only_its_group(create):
    queue, contents = create(fifo=True), [str(n) for n in range(12)]
    queue.fill(contents)
    first = queue.take()
    queue.send("other", MessageGroupId="other")
    assert bodies(queue.receive()) == ["other"]
    queue.delete(first)
    assert bodies([first, *queue.drain()]) == contents


def test_a_duplicate_gets_the_first_ids_and_its_own_checksums(create):
    queue = create(fifo=True)
    first = queue.send("first", MessageDeduplicationId="d")
    for stored in ["first"], []:
        again = queue.send("again", MessageDeduplicationId="d", MessageGroupId="h", MessageAttributes={"a": text("v")})
        assert again.pop("MD5OfMessageAttributes")
        assert again == first | {"MD5OfMessageBody": md5("again")}
        assert bodies(queue.drain()) == stored
    queue.purge_queue()
    assert queue.send("purged", MessageDeduplicationId="d")["MessageId"] != first["MessageId"]
    assert bodies(queue.drain()) == ["purged"]


def test_duplicates_within_a_batch(create):
    queue = create(fifo=True)
    queue.fill(["a", "b", "a"])
    assert bodies(queue.drain()) == ["a", "b"]


def test_content_based_deduplication(create):
    queue = create(fifo=True, ContentBasedDeduplication=True)
    for extra in {}, {"MessageAttributes": {"a": text("v")}}, {"MessageDeduplicationId": "given"}:
        queue.send_message(MessageBody="same", MessageGroupId="g", **extra)
    ids = [message["Attributes"]["MessageDeduplicationId"] for message in queue.drain()]
    assert ids == [hashlib.sha256(b"same").hexdigest(), "given"]


def test_deduplication_by_group(create):
    queue = create(fifo=True, DeduplicationScope="messageGroup")
    for group, deduplication in ("a", "bc"), ("b", "bc"), ("ab", "c"), ("a", "bc"):
        queue.send(group, MessageGroupId=group, MessageDeduplicationId=deduplication)
    assert sorted(bodies(queue.drain())) == ["a", "ab", "b"]


@pytest.mark.parametrize(("old", "new"), [("queue", "messageGroup"), ("messageGroup", "queue")])
def test_ids_keep_their_scope(create, old, new):
    queue = create(fifo=True, DeduplicationScope=old)
    first = queue.send("old")
    queue.configure(DeduplicationScope=new)

    assert (queue.send("old", MessageGroupId="other") == first) == (old == "queue")
    assert queue.send("old") == first
    assert (queue.send("new") == queue.send("new", MessageGroupId="other")) == (new == "queue")

    queue.configure(DeduplicationScope=old)
    queue.fill(["old", "new"])
    assert queue.counts() == (3, 0, 0)


def test_ids_survive_a_cleared_scope(node, create_json):
    queue = create_json(fifo=True, DeduplicationScope="messageGroup")
    first = queue.send()

    node.http("PATCH", f"/v1/topics/{queue.name}/sqs", {"attributes": {"DeduplicationScope": ""}})

    assert queue.send() == first


def test_ids_survive_attribute_changes(create):
    queue = create(fifo=True)
    first = queue.send()
    for change in [
        {"ContentBasedDeduplication": True},
        {"DeduplicationScope": "messageGroup", "FifoThroughputLimit": "perMessageGroupId"},
        {"DelaySeconds": 5, "MessageRetentionPeriod": 60, "VisibilityTimeout": 0},
        {"RedrivePolicy": create(fifo=True).redrive_policy()},
    ]:
        queue.configure(**change)
        assert queue.send() == first, change


def test_later_messages_of_a_batch_stay_hidden(create):
    queue = create(fifo=True, VisibilityTimeout=600)
    queue.fill(list("abc"))
    a, b, c = queue.receive()
    queue.change(a, 0)
    assert queue.counts() == (1, 2, 0)
    assert bodies(queue.drain()) == ["a"]
    queue.delete(b)
    queue.change(c, 0)
    assert bodies(queue.drain()) == ["c"]
    assert queue.counts() == (0, 0, 0)


def test_later_messages_of_a_batch_count_no_attempt(create):
    queue = create(fifo=True)
    queue.fill(list("ab"))
    for message in queue.receive():
        queue.change(message, 0)
    assert [message["Attributes"]["ApproximateReceiveCount"] for message in queue.receive()] == ["2", "1"]


def test_an_extended_message_blocks_the_rest_of_its_batch(create_json):
    queue = create_json(fifo=True)
    queue.fill(list("abc"))
    _, b, _ = queue.receive(VisibilityTimeout=1)
    queue.change(b, 600)
    again = queue.receive(WaitTimeSeconds=20)
    assert bodies(again) == ["a"]
    queue.delete(again[0])
    assert queue.receive() == []
    queue.delete(b)
    assert queue.take()["Body"] == "c"


def test_an_expired_batch_returns_in_order(create_json):
    queue = create_json(fifo=True)
    queue.fill(list("abc"))
    queue.receive(VisibilityTimeout=1)
    queue.await_counts(3, 0, 0)
    assert bodies(queue.receive()) == list("abc")


def test_a_repeated_attempt_gets_the_same_messages(create):
    queue = create(fifo=True)
    queue.fill(list("ab"))
    first = queue.receive(ReceiveRequestAttemptId="attempt")
    assert bodies(first) == list("ab")
    assert queue.receive(ReceiveRequestAttemptId="another") == []
    assert [queue.receive(ReceiveRequestAttemptId="attempt") for _ in range(2)] == [first, first]


@pytest.mark.parametrize(("change", "expected"), [("delete", []), ("extend", []), ("return", ["a"])])
def test_an_attempt_is_new_once_a_lease_has_changed(create, change, expected):
    queue = create(fifo=True)
    queue.fill(list("ab"))
    a, _ = queue.receive(ReceiveRequestAttemptId="attempt")
    if change == "delete":
        queue.delete(a)
    else:
        queue.change(a, 600 if change == "extend" else 0)
    again = queue.receive(ReceiveRequestAttemptId="attempt")
    assert bodies(again) == expected
    assert a["ReceiptHandle"] not in [message["ReceiptHandle"] for message in again]


def test_a_repeated_attempt_restarts_the_timeout(create_json):
    queue = create_json(fifo=True, VisibilityTimeout=2)
    queue.send()
    queue.take(ReceiveRequestAttemptId="attempt")
    time.sleep(0.5)
    started = time.monotonic()
    queue.take(ReceiveRequestAttemptId="attempt")
    queue.take()
    assert time.monotonic() - started > 1.95


def test_a_reused_attempt_id_can_be_repeated_too(create_json):
    queue = create_json(fifo=True)
    for body in "abcd":
        queue.send(body, MessageGroupId=body)
    options = {"ReceiveRequestAttemptId": "attempt", "MaxNumberOfMessages": 2}
    queue.delete(queue.receive(**options)[0])
    second = queue.receive(**options)
    assert (bodies(second), queue.receive(**options)) == (list("cd"), second)


@pytest.mark.parametrize(("ids", "sent"), [("xx", "a"), ("xxy", "ab")])
def test_waiting_repeats_share_their_messages_and_leave_others_theirs(create_json, ids, sent):
    queue, options = create_json(fifo=True), {"MaxNumberOfMessages": 1, "WaitTimeSeconds": 10}
    entries = [{"Id": it, "MessageBody": it, "MessageGroupId": it, "MessageDeduplicationId": it} for it in sent]
    with ThreadPoolExecutor() as pool:
        polls = []
        for attempt in ids:
            polls.append(pool.submit(queue.receive, ReceiveRequestAttemptId=attempt, **options))
            time.sleep(0.2)  # Parks the polls in order. The test also passes if they are late.
        queue.send_message_batch(Entries=entries)
        received = [bodies(poll.result()) for poll in polls]
    assert received[0] == received[1]
    assert {body for (body,) in received} == set(sent)


def test_a_receive_fills_its_batch_from_one_group(create):
    queue = create(fifo=True)
    for body in "a1", "b1", "a2":
        queue.send(body, MessageGroupId=body[0])
    assert [bodies(queue.receive(MaxNumberOfMessages=2)) for _ in range(2)] == [["a1", "a2"], ["b1"]]


@pytest.mark.parametrize("fifo", [True, False])
def test_a_returned_message_goes_to_the_back(create, fifo):
    queue = create(fifo=fifo)
    for body in "abc":
        queue.send(body, MessageGroupId=body)
    for body in "abcabc":
        message = queue.take()
        assert message["Body"] == body
        queue.change(message, 0)


def test_a_deep_backlog_is_received_by_group(node, create_json):
    # More messages than a partition caches index entries for.
    queue = create_json(fifo=True)
    messages = [{"key": group, "payload": n} for n in range(100) for group in "abcdefghij"]
    for _ in range(18):
        node.http("POST", f"/v1/topics/{queue.name}/produce/batch", {"messages": messages})

    for group in "abcdefghij":
        attempt = {"ReceiveRequestAttemptId": group} if group in "bdf" else {}
        batch = queue.receive(WaitTimeSeconds=20, **attempt)
        assert [(m["Attributes"]["MessageGroupId"], m["Body"]) for m in batch] == [(group, str(n)) for n in range(10)]


@pytest.mark.parametrize("order", ["none", None])
def test_order_outlasts_a_change_of_the_topic(node, create, order):
    queue = create(fifo=True)
    queue.fill(["a", "b"])
    node.http("PATCH", f"/v1/topics/{queue.name}", {"order": order})

    assert bodies(queue.receive(MaxNumberOfMessages=1)) == ["a"]
    assert queue.receive() == []
