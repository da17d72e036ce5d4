"""Receives, long polls and receipt handles."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ReadTimeoutError

from harness.nodes import Node, running
from support.clients import client
from support.queues import ACCOUNT, INVALID, Queue, bodies, rejected

# Gives a poll time to start waiting. A test still passes if the poll starts later.
HEAD_START_S = 0.2


def test_a_receive_returns_all_that_are_ready_up_to_its_maximum(create):
    queue = create()
    assert queue.receive_message() == {}
    queue.fill([str(n) for n in range(13)])
    assert bodies(queue.receive_message()["Messages"]) == ["0"]
    assert [len(queue.receive()) for _ in range(3)] == [10, 2, 0]


def test_parameter_ranges(create):
    queue = create()
    queue.send()
    for name, values in {
        "MaxNumberOfMessages": (0, 11),
        "WaitTimeSeconds": (-1, 21),
        "VisibilityTimeout": (-1, 43201),
    }.items():
        for value in values:
            with rejected(INVALID):
                queue.receive(**{name: value})
    message = queue.take(VisibilityTimeout=43200)
    for seconds in -1, 43201:
        with rejected(INVALID):
            queue.change(message, seconds)
    assert queue.counts() == (0, 1, 0)


def test_system_attributes(create):
    queue = create(VisibilityTimeout=0)
    queue.send()
    first, second = queue.take(), queue.take(AttributeNames=["ALL"])
    assert first["ReceiptHandle"] != second["ReceiptHandle"]
    assert second["Attributes"] == first["Attributes"] | {"ApproximateReceiveCount": "2"}
    found = first["Attributes"]
    for name in "SentTimestamp", "ApproximateFirstReceiveTimestamp":
        assert abs(int(found.pop(name)) / 1000 - time.time()) < 120
    assert found == {"SenderId": ACCOUNT, "ApproximateReceiveCount": "1"}
    third = queue.take(AttributeNames=["SenderId", "Unknown"], MessageSystemAttributeNames=["ApproximateReceiveCount"])
    assert third["Attributes"] == {"SenderId": ACCOUNT, "ApproximateReceiveCount": "3"}


def test_a_visibility_timeout_applies_to_one_call(create):
    queue = create(VisibilityTimeout=600)
    queue.send()
    assert [len(queue.receive(VisibilityTimeout=0)) for _ in range(8)] == [1] * 8
    assert [len(queue.receive()) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize(
    ("attributes", "parameters"), [({}, {"WaitTimeSeconds": 1}), ({"ReceiveMessageWaitTimeSeconds": 1}, {})]
)
def test_an_empty_poll_lasts_its_whole_wait(create_json, attributes, parameters):
    queue, started = create_json(**attributes), time.monotonic()
    assert queue.receive(**parameters) == []
    assert time.monotonic() - started > 0.95


def test_a_wait_of_zero_replaces_that_of_the_queue(create):
    queue, started = create(ReceiveMessageWaitTimeSeconds=20), time.monotonic()
    assert queue.receive(WaitTimeSeconds=0) == []
    assert time.monotonic() - started < 19


@pytest.mark.parametrize("event", ["send", "expiry", "due delay", "return", "freed group", "dead letter"])
def test_an_event_wakes_a_poll(create_json, event):
    queue = create_json(fifo=True) if event == "freed group" else create_json()
    source = create_json(RedrivePolicy=queue.redrive_policy()) if event == "dead letter" else queue
    if event not in ("send", "due delay"):
        source.fill(["first", "woken"] if event == "freed group" else ["woken"])
        held = source.take(VisibilityTimeout=600)
    with ThreadPoolExecutor() as pool:
        started, poll = time.monotonic(), pool.submit(queue.receive, WaitTimeSeconds=20)
        time.sleep(HEAD_START_S)
        assert not poll.done()
        {
            "send": lambda: queue.send("woken"),
            "expiry": lambda: queue.change(held, 1),
            "due delay": lambda: queue.send("woken", DelaySeconds=1),
            "return": lambda: queue.change(held, 0),
            "freed group": lambda: queue.delete(held),
            "dead letter": lambda: source.change(held, 0),
        }[event]()
        assert bodies(poll.result()) == ["woken"]
    assert time.monotonic() - started < 19, "the poll returned only at the end of its wait"


def test_concurrent_polls_each_get_another_message(create_json):
    queue, contents = create_json(), [f"{n:02}" for n in range(16)]
    with ThreadPoolExecutor(len(contents)) as pool:
        polls = [pool.submit(queue.take) for _ in contents]
        time.sleep(HEAD_START_S)
        queue.fill(contents)
        assert sorted(poll.result()["Body"] for poll in polls) == contents


def test_a_disconnected_poll_leases_nothing(node, create_json):
    queue = create_json()
    with pytest.raises(ReadTimeoutError):
        Queue(client(node.endpoint, read_timeout=0.3), queue.name).take()
    # Nothing shows that the node has seen the disconnect, so this waits on the node's own clock.
    assert queue.receive(WaitTimeSeconds=1) == []
    queue.send()
    assert [message["Attributes"]["ApproximateReceiveCount"] for message in queue.receive()] == ["1"]


def test_an_expired_message_returns_but_not_too_early(create_json):
    queue = create_json(VisibilityTimeout=1)
    queue.send()
    started, first, second = time.monotonic(), queue.take(), queue.take()
    assert time.monotonic() - started > 0.95
    assert (second["MessageId"], second["Attributes"]["ApproximateReceiveCount"]) == (first["MessageId"], "2")


GONE, HIDDEN = (0, 0, 0), (0, 1, 0)
# For each state of a handle: whether a standard delete, a FIFO delete and a change of visibility succeed.
HANDLES = {
    "live": (True, True, True),
    "ended": (True, False, True),
    "ended and hidden": (True, True, True),
    "followed": (True, False, False),
    "settled by it": (True, True, False),
    "settled by another": (True, False, False),
}


@pytest.mark.parametrize("state", HANDLES)
@pytest.mark.parametrize("action", ["delete", "change"])
@pytest.mark.parametrize("fifo", [False, True])
def test_handles(create, fifo, action, state):
    queue = create(fifo=fifo)
    queue.send()
    message = queue.take()
    if state not in ("live", "settled by it"):
        queue.change(message, 0)
    match state:
        case "ended and hidden":
            queue.change(message, 600)
        case "followed":
            queue.take()
        case "settled by it":
            queue.delete(message)
        case "settled by another":
            queue.delete(queue.take())
    before = queue.counts()
    act = {"delete": lambda: queue.delete(message), "change": lambda: queue.change(message, 600)}[action]
    if HANDLES[state][2 if action == "change" else int(fifo)]:
        act()
        assert queue.counts() == (GONE if action == "delete" else HIDDEN)
        assert queue.receive() == []
    else:
        with rejected(INVALID):
            act()
        assert queue.counts() == before


def test_handles_of_expired_leases(create_json):
    standard, fifo = queues = create_json(VisibilityTimeout=1), create_json(fifo=True, VisibilityTimeout=1)
    for queue in queues:
        queue.send()
    from_standard, from_fifo = standard.take(), fifo.take()
    for queue in queues:
        queue.await_counts(1, 0, 0)
    standard.delete(from_standard)
    assert standard.counts() == GONE
    with rejected(INVALID):
        fifo.delete(from_fifo)
    started = time.monotonic()
    fifo.change(from_fifo, 1)
    assert fifo.take()["MessageId"] == from_fifo["MessageId"]
    assert time.monotonic() - started > 0.95


def test_foreign_handles_are_invalid(create):
    queue, other = create(), create()
    queue.send()
    other.send()
    handle = queue.take()["ReceiptHandle"]
    changed = handle[:12] + ("B" if handle[12] == "A" else "A") + handle[13:]
    for bad in "garbage!", handle[:-4], changed, other.take()["ReceiptHandle"]:
        with rejected("ReceiptHandleIsInvalid"):
            queue.delete({"ReceiptHandle": bad})
        with rejected("ReceiptHandleIsInvalid"):
            queue.change({"ReceiptHandle": bad}, 0)
    assert queue.counts() == other.counts() == HIDDEN


def test_batches_of_handles_fail_by_entry(create):
    def outcomes(result):
        failed = {entry["Id"]: entry["Code"] for entry in result["Failed"] if entry["SenderFault"]}
        return [entry["Id"] for entry in result["Successful"]], failed

    queue = create()
    queue.fill(list("abc"))
    entries = [{"Id": message["Body"], "ReceiptHandle": message["ReceiptHandle"]} for message in queue.receive()]
    entries.append({"Id": "d", "ReceiptHandle": "garbage"})
    changes = [entry | {"VisibilityTimeout": s} for entry, s in zip(entries, (0, 600, 43201, 0), strict=True)]
    result = queue.change_message_visibility_batch(Entries=changes)
    assert outcomes(result) == (["a", "b"], {"c": INVALID, "d": "ReceiptHandleIsInvalid"})
    assert queue.counts() == (1, 2, 0)
    assert outcomes(queue.delete_message_batch(Entries=entries)) == (["a", "b", "c"], {"d": "ReceiptHandleIsInvalid"})
    assert queue.counts() == GONE


def test_a_waiting_poll_counts_once_toward_the_limit_of_its_identity(tmp_path):
    node = Node(tmp_path, max_consumes_per_identity=10)
    with running(node), ThreadPoolExecutor(8) as pool:
        queue = Queue.create(client(node.endpoint))
        assert list(pool.map(lambda _: queue.receive(WaitTimeSeconds=1), range(8))) == [[]] * 8
