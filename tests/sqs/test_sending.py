"""Bodies, message attributes, checksums, delays and batches."""

import hashlib
import time
import uuid

import pytest

from support.queues import ACCOUNT, INVALID, PREFIX, bodies, md5, rejected, text

MIB = 1024 * 1024


def binary(value, data_type="Binary"):
    return {"DataType": data_type, "BinaryValue": value}


def attributes_md5(attributes):
    def sized(data):
        return len(data).to_bytes(4) + data

    encoded = b""
    for name in sorted(attributes, key=str.encode):
        value = attributes[name]
        encoded += sized(name.encode()) + sized(value["DataType"].encode())
        is_binary = "BinaryValue" in value
        encoded += b"\2" + sized(value["BinaryValue"]) if is_binary else b"\1" + sized(value["StringValue"].encode())
    return hashlib.md5(encoded).hexdigest()


BODIES = {
    "one character": "x",
    "white space": " \t\r\n a\r ",
    "escapes": '<a href="x">&amp;\'</a>]]>\\u0041 %41+=&',
    "edges of the ranges": "\x20\x7f\x85\ud7ff\ue000\ufffd\U00010000\U0010ffff",
    "largest": "x" * MIB,
    "largest when escaped": "é" * (MIB // 2),
}


@pytest.mark.parametrize("case", BODIES)
def test_bodies_round_trip(create, case):
    queue, body = create(), BODIES[case]
    sent = queue.send(body)
    assert sent == {"MessageId": str(uuid.UUID(sent["MessageId"])), "MD5OfMessageBody": md5(body)}
    (message,) = queue.receive_message()["Messages"]
    assert message.pop("ReceiptHandle")
    assert message == {"MessageId": sent["MessageId"], "Body": body, "MD5OfBody": md5(body)}


ATTRIBUTES = {
    "types": {"s": text("a\r\n<é>"), "n": text("-1.50", "Number"), "e": text("1e3", "Number"), "b": binary(b"\0\xff")},
    "suffixes": {"s": text("a", "String.x"), "n": text("007", "Number.int"), "b": binary(b"a", "Binary.gif")},
    "names": {name: text(name) for name in ("b", "B", "a.b-c_9", "é", "日本", "aws", "amazonx.y")},
    "ten": {f"a{n}": text(str(n)) for n in range(10)},
    "longest name": {"n" * 256: text("v")},
    "longest type": {"a": text("v", "String." + "t" * 249)},
    "larger than headers": {"s": text("s" * 300_000), "b": binary(bytes(range(256)) * 1000), "t": text("t")},
    "names of our headers": {"mortarmq-sqs-sender": text("x"), "mortarmq-dlq-path": text("y")},
}


@pytest.mark.parametrize("case", ATTRIBUTES)
def test_attributes_round_trip(create, case):
    queue, attributes = create(), ATTRIBUTES[case]
    sent = queue.send("body", MessageAttributes=attributes)
    message = queue.take()
    assert (message["Body"], message["MD5OfBody"], message["MessageAttributes"]) == ("body", md5("body"), attributes)
    assert sent["MD5OfMessageAttributes"] == message["MD5OfMessageAttributes"] == attributes_md5(attributes)
    assert message["Attributes"]["SenderId"] == ACCOUNT


def test_the_attribute_checksum_is_that_of_aws(create):
    sent = create().send(MessageAttributes={"timestamp": text("1493147359900", "Number")})
    assert sent["MD5OfMessageAttributes"] == "235c5c510d26fb653d073faed50ae77c"


def test_a_receive_selects_attributes(create):
    queue = create(VisibilityTimeout=0)
    attributes = {name: text(name) for name in ("a.x", "a.y", "ab", "b")}
    queue.send(MessageAttributes=attributes)
    for names, expected in [
        *(([everything], attributes) for everything in ("All", "*", ".*")),
        (["b", "ab", "unknown"], ["b", "ab"]),
        (["a.*"], ["a.x", "a.y", "ab"]),
        (["unknown"], []),
    ]:
        message, selected = queue.take(MessageAttributeNames=names), {name: attributes[name] for name in expected}
        assert message.get("MessageAttributes") == (selected or None), names
        assert message.get("MD5OfMessageAttributes") == (attributes_md5(selected) if selected else None)


def test_the_trace_header(sqs, create):
    def add_header(request, **_):
        request.headers["X-Amzn-Trace-Id"] = "Root=header"

    queue, system = create(), {"AWSTraceHeader": text("Root=attribute")}
    sqs.meta.events.register("before-sign.sqs.SendMessage", add_header)
    try:
        assert queue.send(MessageSystemAttributes=system)["MD5OfMessageSystemAttributes"] == attributes_md5(system)
        queue.send()
    finally:
        sqs.meta.events.unregister("before-sign.sqs.SendMessage", add_header)
    assert [message["Attributes"]["AWSTraceHeader"] for message in queue.receive()] == ["Root=attribute", "Root=header"]


BAD_NAMES = ["", "n" * 257, ".a", "a.", "a..b", "a b", "a!", "AWS.a", "aMaZoN.a"]
BAD_VALUES = [
    text(""),
    binary(b""),
    text("\0"),
    text("v", "Text"),
    text("v", "Stringy"),
    text("v", "String." + "t" * 250),
    text("one", "Number"),
    text("NaN", "Number"),
    text("v", "Binary"),
    binary(b"v", "String"),
]
BAD_MESSAGES = [
    ({"MessageBody": ""}, "MissingParameter"),
    *(({"MessageBody": f"a{bad}"}, "InvalidMessageContents") for bad in "\0\x08\x0b\x1f\ufffe\uffff"),
    ({"MessageBody": "x" * (MIB + 1)}, INVALID),
    *(({"DelaySeconds": seconds}, INVALID) for seconds in (-1, 901)),
    *(({"MessageGroupId": group}, INVALID) for group in ("g" * 129, "a b", "é")),
    ({"MessageDeduplicationId": "d"}, INVALID),
    ({"MessageSystemAttributes": {"SenderId": text("v")}}, INVALID),
    ({"MessageAttributes": {f"a{n}": text("v") for n in range(11)}}, INVALID),
    *(({"MessageAttributes": {name: text("v")}}, INVALID) for name in BAD_NAMES),
    *(({"MessageAttributes": {"a": value}}, INVALID) for value in BAD_VALUES),
]


@pytest.mark.parametrize(("parameters", "code"), BAD_MESSAGES, ids=lambda value: ascii(value)[:70])
def test_an_invalid_message_is_not_stored(create, parameters, code):
    queue = create("stays-empty")
    queue.purge_queue()
    with rejected(code):
        queue.send(**parameters)
    assert queue.counts() == (0, 0, 0)


def test_size_counts_the_body_and_the_decoded_attributes(create):
    queue, attributes = create(MaximumMessageSize=1024), {"name": binary(bytes(90))}
    queue.send("é" * 462, MessageAttributes=attributes)
    with rejected(INVALID):
        queue.send("é" * 462 + "x", MessageAttributes=attributes)
    assert queue.counts() == (1, 0, 0)


def test_a_group_orders_nothing_on_a_standard_queue(create):
    queue = create()
    queue.fill(["a", "b"], MessageGroupId="tenant")
    assert [queue.take()["Attributes"]["MessageGroupId"] for _ in range(2)] == ["tenant", "tenant"]


def test_the_delay_of_a_message_replaces_that_of_the_queue(create_json):
    queue = create_json(DelaySeconds=900)
    queue.send("queue's")
    queue.send("none", DelaySeconds=0)
    assert bodies(queue.drain()) == ["none"]
    started = time.monotonic()
    queue.send("short", DelaySeconds=1)
    assert queue.take()["Body"] == "short"
    assert time.monotonic() - started > 0.95
    assert queue.counts() == (0, 1, 1)


def test_a_bad_entry_fails_alone(create):
    queue, attributes = create(MaximumMessageSize=1024), {"a": text("v")}
    result = queue.send_message_batch(
        Entries=[
            {"Id": "plain", "MessageBody": "a"},
            {"Id": "contents", "MessageBody": "\0"},
            {"Id": "delay", "MessageBody": "x", "DelaySeconds": 901},
            {"Id": "size", "MessageBody": "x" * 1025},
            {"Id": "i" * 80, "MessageBody": "b", "MessageAttributes": attributes},
        ]
    )
    failed = {entry["Id"]: entry["Code"] for entry in result["Failed"] if entry["SenderFault"] and entry["Message"]}
    assert failed == {"contents": "InvalidMessageContents", "delay": INVALID, "size": INVALID}
    a, b = queue.receive()
    assert result["Successful"] == [
        {"Id": "plain", "MessageId": a["MessageId"], "MD5OfMessageBody": md5("a")},
        {
            "Id": "i" * 80,
            "MessageId": b["MessageId"],
            "MD5OfMessageBody": md5("b"),
            "MD5OfMessageAttributes": attributes_md5(attributes),
        },
    ]


def test_equal_messages_are_all_stored(create):
    queue = create()
    queue.fill(["same"] * 20)
    assert len({message["MessageId"] for message in queue.drain()}) == 20


@pytest.mark.parametrize("action", ["send_message_batch", "delete_message_batch", "change_message_visibility_batch"])
def test_a_malformed_batch_fails_as_a_whole(create, action):
    queue = create()
    queue.send()
    handle = {"ReceiptHandle": queue.take()["ReceiptHandle"]}
    entry = {"send": {"MessageBody": "x"}, "delete": handle, "change": handle | {"VisibilityTimeout": 0}}
    for ids, code in [
        ([], "EmptyBatchRequest"),
        (list("abcdefghijk"), "TooManyEntriesInBatchRequest"),
        (["a", "b", "a"], "BatchEntryIdsNotDistinct"),
        (["a", "b.c"], "InvalidBatchEntryId"),
        (["a", "i" * 81], "InvalidBatchEntryId"),
    ]:
        with rejected(PREFIX + code):
            getattr(queue, action)(Entries=[{"Id": name} | entry[action.split("_")[0]] for name in ids])
    assert queue.counts() == (0, 1, 0)


def test_a_batch_holds_one_mebibyte(create):
    queue, half = create(), "x" * (MIB // 2)
    queue.fill([half, half])
    with rejected(PREFIX + "BatchRequestTooLong"):
        queue.fill([half, half, "x"])
    assert queue.counts() == (2, 0, 0)
