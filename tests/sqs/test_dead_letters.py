"""Redrive policies and move tasks."""

import json
import time

import pytest

from harness import until
from support.queues import INVALID, Queue, arn, bodies, output, rejected, text

NOT_FOUND = "ResourceNotFoundException"


def dead_letter(source, contents):
    """Sends messages to a queue whose policy allows one receive, and fails each of them."""
    source.fill(contents)
    while source.receive(VisibilityTimeout=0):
        pass
    source.await_counts(0, 0, 0)


def with_dead_letters(create, count):
    """A source, and its dead-letter queue with that many messages."""
    target = create()
    source = create(RedrivePolicy=target.redrive_policy())
    dead_letter(source, [str(n) for n in range(count)])
    assert target.counts() == (count, 0, 0)
    return source, target


def test_native_views_name_the_target(node, create):
    source, target = with_dead_letters(create, 1)

    listed = node.http("GET", f"/v1/topics/{source.name}/dlq").json()
    assert listed == {"dead_letters": [], "dead_letter_queue": target.name}
    for command in (["list"], ["peek"], ["redrive"], ["purge", "--yes"]):
        done = node.cli("dlq", *command, source.name)
        assert done.returncode == 0
        assert f"mortarmq peek {target.name}" in done.stderr

    assert "policy" not in node.cli("dlq", "list", target.name).stderr


def test_a_policy_is_read_back_and_removed(create):
    target = create()
    source = create(RedrivePolicy=target.redrive_policy("1000"))
    assert json.loads(source.attributes()["RedrivePolicy"]) == target.redrive_policy(1000)
    source.configure(RedrivePolicy=target.redrive_policy(1))
    source.configure(RedrivePolicy="")
    assert "RedrivePolicy" not in source.attributes()
    source.send()
    assert [len(source.receive(VisibilityTimeout=0)) for _ in range(3)] == [1, 1, 1]


def test_default_receive_count(create):
    target = create()
    source = create(RedrivePolicy={"deadLetterTargetArn": target.arn})
    assert json.loads(source.attributes()["RedrivePolicy"]) == target.redrive_policy(10)


def test_invalid_policies(sqs, create):
    source, target = create(), create()
    for policy in [
        "{",
        {"maxReceiveCount": 1},
        {"deadLetterTargetArn": target.arn, "maxRecieveCount": 1},
        {"deadLetterTargetArn": target.name, "maxReceiveCount": 1},
        *(target.redrive_policy(receives) for receives in (0, 1001, "many")),
        *(queue.redrive_policy() for queue in (source, Queue(sqs, "missing"), create(fifo=True))),
    ]:
        with rejected(INVALID):
            source.configure(RedrivePolicy=policy)
    assert "RedrivePolicy" not in source.attributes()


def test_an_allow_policy_excludes_sources(create):
    listed, other = create(), create()
    by_queue = {"redrivePermission": "byQueue", "sourceQueueArns": [listed.arn]}
    for policy, allowed in [
        ({"redrivePermission": "allowAll"}, [listed, other]),
        ({"redrivePermission": "denyAll"}, []),
        (by_queue, [listed]),
    ]:
        target = create(RedriveAllowPolicy=policy)
        assert json.loads(target.attributes()["RedriveAllowPolicy"]) == policy
        for source in listed, other:
            if source in allowed:
                source.configure(RedrivePolicy=target.redrive_policy())
            else:
                with rejected(INVALID):
                    source.configure(RedrivePolicy=target.redrive_policy())


def test_an_allow_policy_stops_an_existing_source(create):
    source, target = with_dead_letters(create, 0)
    source.send()

    by_queue = {"redrivePermission": "byQueue"}
    for policy in {"redrivePermission": "denyAll"}, by_queue | {"sourceQueueArns": [arn("other")]}:
        target.configure(RedriveAllowPolicy=policy)
        assert [len(source.receive(VisibilityTimeout=0)) for _ in range(3)] == [1, 1, 1]

    target.configure(RedriveAllowPolicy=by_queue | {"sourceQueueArns": [source.arn]})
    assert source.take(VisibilityTimeout=0)["MessageId"] == target.take()["MessageId"]


def test_sources_are_listed_in_pages(create):
    target = create()
    assert target.list_dead_letter_source_queues().get("queueUrls", []) == []
    urls = [create(RedrivePolicy=target.redrive_policy()).url for _ in range(3)]
    assert target.list_dead_letter_source_queues() == {"queueUrls": urls}
    page = target.list_dead_letter_source_queues(MaxResults=2)
    assert page["queueUrls"] == urls[:2]
    assert target.list_dead_letter_source_queues(MaxResults=2, NextToken=page["NextToken"]) == {"queueUrls": urls[2:]}


@pytest.mark.parametrize("fifo", [False, True])
@pytest.mark.parametrize("size", [1, 20_000])
def test_a_dead_letter_keeps_its_identity(node, create, fifo, size):
    target = create(fifo=fifo, DelaySeconds=900)
    source = create(fifo=fifo, RedrivePolicy=target.redrive_policy(2))
    source.send("poison", MessageGroupId="group", MessageAttributes={"n": text("1", "Number"), "s": text("s" * size)})
    original = source.take(VisibilityTimeout=0)
    source.change(source.take(), 0)
    dead = target.take()
    for name in "MessageId", "Body", "MessageAttributes", "MD5OfMessageAttributes":
        assert dead[name] == original[name]
    expected = {name: original["Attributes"][name] for name in ("MessageGroupId", "SentTimestamp")}
    expected |= {"DeadLetterQueueSourceArn": source.arn, "ApproximateReceiveCount": "3"}
    expected |= {"MessageDeduplicationId": original["MessageId"]} if fifo else {}
    assert expected.items() <= dead["Attributes"].items()
    assert node.balance(source.name) == {"produced": 1, "dlq": 1}


def test_an_expiry_dead_letters_without_another_receive(create_json):
    target = create_json()
    source = create_json(RedrivePolicy=target.redrive_policy(), VisibilityTimeout=1)
    source.send()
    assert source.take()["MessageId"] == target.take()["MessageId"]


def test_the_count_for_the_limit_of_the_target_restarts(create):
    last = create()
    middle = create(RedrivePolicy=last.redrive_policy(2))
    dead_letter(create(RedrivePolicy=middle.redrive_policy()), ["x"])
    received = [queue.take(VisibilityTimeout=0)["Attributes"] for queue in (middle, middle, last)]
    assert [attributes["ApproximateReceiveCount"] for attributes in received] == ["2", "3", "4"]
    assert received[-1]["DeadLetterQueueSourceArn"] == middle.arn


def test_nothing_is_dead_lettered_while_the_target_is_missing(create):
    source, target = with_dead_letters(create, 0)
    target.delete_queue()
    source.send()
    assert [len(source.receive(VisibilityTimeout=0)) for _ in range(3)] == [1, 1, 1]
    create(target.name)
    assert source.take(VisibilityTimeout=0)["MessageId"] == target.take()["MessageId"]


def test_a_move_returns_each_message_to_its_source(node, sqs, create):
    first, target = with_dead_letters(create, 3)
    second = create(RedrivePolicy=target.redrive_policy())
    dead_letter(second, ["other"])
    old_ids = {message["MessageId"] for message in target.receive(VisibilityTimeout=0)}
    assert sqs.start_message_move_task(SourceArn=target.arn)["TaskHandle"]
    task = target.await_move_task()
    assert abs(task.pop("StartedTimestamp") / 1000 - time.time()) < 120
    counts = {"ApproximateNumberOfMessagesMoved": 4, "ApproximateNumberOfMessagesToMove": 4}
    assert task == {"Status": "COMPLETED", "SourceArn": target.arn} | counts
    moved = first.drain()
    assert (bodies(moved), bodies(second.drain())) == (["0", "1", "2"], ["other"])
    for message in moved:
        assert message["MessageId"] not in old_ids
        assert message["Attributes"]["ApproximateReceiveCount"] == "1"
    assert node.balance(target.name) == {"produced": 4, "dropped": 4}


def test_a_moved_message_supersedes_nothing(node, sqs, create):
    target = create()
    source = create(RedrivePolicy=target.redrive_policy())
    node.http("PATCH", f"/v1/topics/{source.name}/groups/default", {"keep_latest": True})
    source.send("old", MessageGroupId="a")
    while source.receive(VisibilityTimeout=0):
        pass
    source.send("new", MessageGroupId="a")

    sqs.start_message_move_task(SourceArn=target.arn)
    assert target.await_move_task()["ApproximateNumberOfMessagesMoved"] == 1
    assert bodies(source.drain()) == ["new", "old"]


def test_a_move_takes_what_was_visible_at_its_start_at_the_given_rate(create_json):
    (_, target), destination = with_dead_letters(create_json, 7), create_json()
    target.take()
    started, options = time.monotonic(), {"DestinationArn": destination.arn, "MaxNumberOfMessagesPerSecond": 2}
    target.sqs.start_message_move_task(SourceArn=target.arn, **options)
    target.send("late")
    assert (options | {"Status": "COMPLETED"}).items() <= target.await_move_task().items()
    assert time.monotonic() - started > 1.9
    assert (bodies(destination.drain()), target.counts()) == (list("123456"), (1, 1, 0))


@pytest.mark.parametrize("fifo", [False, True])
@pytest.mark.parametrize("polled", [False, True])
def test_a_move_takes_due_messages(create_json, fifo, polled):
    target = create_json(fifo=fifo, DelaySeconds=1)
    source = create_json(fifo=fifo, RedrivePolicy=target.redrive_policy())
    target.fill(list("ab"))
    if polled:
        target.receive(VisibilityTimeout=0)
    target.await_counts(2, 0, 0)
    for body, delay in ("c", 0), ("later", 900):
        target.configure(DelaySeconds=delay)
        target.send(body)

    target.sqs.start_message_move_task(SourceArn=target.arn, DestinationArn=source.arn)

    assert target.await_move_task()["ApproximateNumberOfMessagesMoved"] == 3
    assert bodies(source.drain()) == list("abc")
    assert target.counts() == (0, 0, 1)


def test_a_fifo_move_keeps_the_order(sqs, create):
    target = create(fifo=True)
    source = create(fifo=True, RedrivePolicy=target.redrive_policy())
    dead_letter(source, list("abc"))
    sqs.start_message_move_task(SourceArn=target.arn)
    assert target.await_move_task()["Status"] == "COMPLETED"
    assert bodies(source.drain()) == list("abc")


def test_a_move_is_cancelled(sqs, create):
    source, target = with_dead_letters(create, 60)
    assert output(sqs.list_message_move_tasks(SourceArn=target.arn)) == {}
    handle = sqs.start_message_move_task(SourceArn=target.arn, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
    assert {"Status": "RUNNING", "TaskHandle": handle}.items() <= target.move_task().items()
    with rejected(INVALID):
        sqs.start_message_move_task(SourceArn=target.arn)
    until(lambda: source.counts()[0])
    moved = sqs.cancel_message_move_task(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"]
    assert (source.counts(), target.counts()) == ((moved, 0, 0), (60 - moved, 0, 0))
    with rejected(NOT_FOUND):
        sqs.cancel_message_move_task(TaskHandle=handle)
    sqs.start_message_move_task(SourceArn=target.arn, MaxNumberOfMessagesPerSecond=500)
    target.await_move_task()
    tasks = sqs.list_message_move_tasks(SourceArn=target.arn, MaxResults=10)["Results"]
    found = [(task["Status"], task["ApproximateNumberOfMessagesMoved"], "TaskHandle" in task) for task in tasks]
    assert found == [("COMPLETED", 60 - moved, False), ("CANCELLED", moved, False)]


def test_a_move_fails_when_its_destination_is_deleted(create_json):
    (_, target), destination = with_dead_letters(create_json, 60), create_json()
    options = {"DestinationArn": destination.arn, "MaxNumberOfMessagesPerSecond": 1}
    target.sqs.start_message_move_task(SourceArn=target.arn, **options)
    destination.delete_queue()
    task = target.await_move_task()
    assert (task["Status"], task["FailureReason"]) == ("FAILED", "AWS.SimpleQueueService.NonExistentQueue")
    assert target.counts() == (60 - task["ApproximateNumberOfMessagesMoved"], 0, 0)


def test_a_move_back_fails_if_the_source_has_another_target(sqs, create):
    source, target = with_dead_letters(create, 1)
    create(RedrivePolicy=target.redrive_policy())
    source.configure(RedrivePolicy="")
    sqs.start_message_move_task(SourceArn=target.arn)
    assert target.await_move_task()["Status"] == "FAILED"
    assert (source.counts(), target.counts()) == ((0, 0, 0), (1, 0, 0))


def test_invalid_moves(sqs, create):
    source, target = with_dead_letters(create, 1)
    for parameters, code in [
        ({"SourceArn": source.arn}, INVALID),
        ({"SourceArn": "not-an-arn"}, INVALID),
        ({"SourceArn": arn("missing")}, NOT_FOUND),
        ({"DestinationArn": arn("missing")}, NOT_FOUND),
        ({"DestinationArn": create(fifo=True).arn}, INVALID),
        ({"MaxNumberOfMessagesPerSecond": 0}, INVALID),
        ({"MaxNumberOfMessagesPerSecond": 501}, INVALID),
    ]:
        with rejected(code):
            sqs.start_message_move_task(**{"SourceArn": target.arn} | parameters)
    with rejected(NOT_FOUND):
        sqs.list_message_move_tasks(SourceArn=arn("missing"))
    for size in 0, 11:
        with rejected(INVALID):
            sqs.list_message_move_tasks(SourceArn=target.arn, MaxResults=size)
    with rejected(INVALID):
        sqs.cancel_message_move_task(TaskHandle="garbage")
    assert target.counts() == (1, 0, 0)


def test_a_move_takes_messages_that_were_just_sent(create_json):
    (_, target), destination = with_dead_letters(create_json, 0), create_json()
    for _ in range(5):
        target.fill(list("abcd"))
        target.sqs.start_message_move_task(SourceArn=target.arn, DestinationArn=destination.arn)
        assert target.await_move_task()["ApproximateNumberOfMessagesMoved"] == 4


def test_a_move_keeps_the_order_of_a_group_whose_first_message_is_in_flight(create_json):
    target, destination = create_json(fifo=True), create_json(fifo=True)
    create_json(fifo=True, RedrivePolicy=target.redrive_policy())
    target.fill(["other"], MessageGroupId="other")
    target.fill(list("abc"))
    other, first = target.receive(MaxNumberOfMessages=2)
    target.change(other, 0)
    target.sqs.start_message_move_task(SourceArn=target.arn, DestinationArn=destination.arn)
    until(lambda: target.move_task()["ApproximateNumberOfMessagesMoved"] or None)
    target.change(first, 0)
    assert target.await_move_task()["Status"] == "COMPLETED"
    assert bodies(destination.drain()) == ["other", "a", "b", "c"]


def test_a_move_waits_for_a_rescheduled_message_of_its_group(node, create_json):
    target, destination = create_json(fifo=True), create_json(fifo=True)
    create_json(fifo=True, RedrivePolicy=target.redrive_policy())
    _, second, _ = (target.send(body) for body in "abc")
    node.rows("jobs", "reschedule", second["MessageId"], "--delay", "1h")

    target.sqs.start_message_move_task(SourceArn=target.arn, DestinationArn=destination.arn)
    assert until(lambda: target.move_task()["ApproximateNumberOfMessagesMoved"] or None) == 1

    node.rows("jobs", "run", second["MessageId"])
    assert target.await_move_task()["Status"] == "COMPLETED"
    assert bodies(destination.drain()) == list("abc")


def test_a_late_delete_leaves_the_dead_letter(create_json):
    target = create_json()
    source = create_json(RedrivePolicy=target.redrive_policy())
    source.send()
    message = source.take(VisibilityTimeout=1)
    target.await_counts(1, 0, 0)

    source.delete(message)
    assert target.counts() == (1, 0, 0)
