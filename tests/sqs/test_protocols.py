"""The bytes of both protocols, and input that no SDK would send."""

import http.client
import json
import re
import socket
from contextlib import closing
from urllib.parse import urlencode

import pytest

from harness.nodes import request
from support.queues import ACCOUNT, INVALID, NO_QUEUE, Queue, bodies, md5, rejected, text

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
XMLNS = 'xmlns="http://queue.amazonaws.com/doc/2012-11-05/"'


def json_headers(action):
    return {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}


def post_json(node, action, body, path="/", **headers):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return request(node.ports["sqs"], "POST", path, data, json_headers(action) | headers)


def post_form(node, fields, path="/"):
    data = fields if isinstance(fields, bytes) else urlencode(fields).encode()
    return request(node.ports["sqs"], "POST", path, data, FORM)


def xml(response):
    """The document without its declaration, and with ID in place of the request id."""
    assert response.headers.get_content_type() == "text/xml"
    return re.sub(r"^<\?xml.*?\?>", "", response.body.decode()).replace(response.headers["x-amzn-RequestId"], "ID")


def test_json_responses(node, create_json):
    queue = create_json()
    for action, expected in {
        "PurgeQueue": {},
        "ReceiveMessage": {},
        "ListDeadLetterSourceQueues": {"queueUrls": []},
    }.items():
        response = post_json(node, action, {"QueueUrl": queue.url, "Unknown": [1]}, "/any/path")
        assert (response.status, response.json()) == (200, expected)
        assert response.headers["Content-Type"] == "application/x-amz-json-1.0"
        assert response.headers["x-amzn-RequestId"]
    error = post_json(node, "GetQueueUrl", {"QueueName": "missing"})
    assert (error.status, error.json()["__type"]) == (400, "com.amazonaws.sqs#QueueDoesNotExist")
    assert error.headers["x-amzn-query-error"] == f"{NO_QUEUE};Sender"


def test_query_responses(node, create_json):
    queue, metadata = create_json(), "<ResponseMetadata><RequestId>ID</RequestId></ResponseMetadata>"
    found = xml(post_form(node, {"Action": "PurgeQueue", "QueueUrl": queue.url, "Unknown": "1"}))
    assert found == f"<PurgeQueueResponse {XMLNS}>{metadata}</PurgeQueueResponse>"
    receive = {"Action": "ReceiveMessage", "QueueUrl": queue.url}
    result = "(<ReceiveMessageResult/>|<ReceiveMessageResult></ReceiveMessageResult>)"
    pattern = f"<ReceiveMessageResponse {XMLNS}>{result}{metadata}</ReceiveMessageResponse>"
    assert re.fullmatch(pattern, xml(post_form(node, receive)))
    queue.send("a\r\n&")
    assert "<Body>a&#xD;\n&amp;</Body>" in xml(post_form(node, receive))
    error = xml(post_form(node, {"Action": "GetQueueUrl", "QueueName": "missing"}))
    fields = f"<Type>Sender</Type><Code>{NO_QUEUE}</Code><Message>.+</Message><Detail/>"
    assert re.fullmatch(f"<ErrorResponse.*><Error>{fields}</Error><RequestId>ID</RequestId></ErrorResponse>", error)


def test_the_path_names_the_queue_unless_a_url_is_given(node, create_json):
    by_path, by_url = create_json(), create_json()
    path, send = f"/{ACCOUNT}/{by_path.name}", {"Action": "SendMessage", "MessageBody": "a b+é"}
    assert md5("a b+é") in xml(request(node.ports["sqs"], "GET", f"{path}?{urlencode(send)}"))
    post_form(node, send, path)
    post_form(node, send | {"QueueUrl": by_url.url}, path)
    assert (bodies(by_path.drain()), bodies(by_url.drain())) == (["a b+é"] * 2, ["a b+é"])


def test_a_queue_url_needs_an_action_on_the_queue(node, create_json):
    path = f"/{ACCOUNT}/{create_json().name}"
    response = request(node.ports["sqs"], "GET", path)
    assert response.status == 404
    assert xml(response).startswith("<UnknownOperationException>")

    for query in "Action=ListQueues", "Action=CreateQueue&QueueName=behind-a-proxy":
        assert "<Code>InvalidAction</Code>" in xml(request(node.ports["sqs"], "GET", f"{path}?{query}"))
        assert request(node.ports["sqs"], "GET", f"/proxy/sqs?{query}").status == 200


def test_ended_handles_get_the_phrases_of_aws(create):
    queue = create(fifo=True)
    queue.send()
    first = queue.take()
    queue.change(first, 0)
    with rejected(INVALID, "The receipt handle has expired"):
        queue.delete(first)

    second = queue.take()
    queue.delete(second)
    phrase = "Message does not exist or is not available for visibility timeout change"
    with rejected(INVALID, phrase):
        queue.change(second, 5)

    entry = {"Id": "a", "ReceiptHandle": second["ReceiptHandle"], "VisibilityTimeout": 5}
    (failed,) = queue.change_message_visibility_batch(Entries=[entry])["Failed"]
    assert (failed["Code"], failed["Message"]) == ("ReceiptHandleIsInvalid", phrase)


def test_size_errors_get_the_phrase_of_aws(create):
    queue = create(MaximumMessageSize=1024)
    phrase = "Message must be shorter than 1024 bytes"
    with rejected(INVALID, phrase):
        queue.send("x" * 1025)
    with rejected(INVALID, phrase):
        queue.send(MessageAttributes={"a": text("x" * 1024)})
    with rejected(INVALID, "Message must be shorter than 1048576 bytes"):
        create().send("x" * 1048577)

    entries = [{"Id": "a", "MessageBody": "x"}, {"Id": "b", "MessageBody": "x" * 1025}]
    (failed,) = queue.send_message_batch(Entries=entries)["Failed"]
    assert phrase in failed["Message"]


def test_the_queue_is_checked_before_the_handle(sqs):
    missing = Queue(sqs, "missing")
    with rejected(NO_QUEUE, "The specified queue does not exist"):
        missing.delete({"ReceiptHandle": "x"})
    with rejected(NO_QUEUE):
        missing.change({"ReceiptHandle": "x"}, 5)


def test_query_lists_are_sorted_as_numbers(node, create_json):
    queue, numbers = create_json(), [str(n) for n in range(1, 11)]
    entries = {
        f"SendMessageBatchRequestEntry.{n}.{field}": n for n in sorted(numbers) for field in ("Id", "MessageBody")
    }
    post_form(node, {"Action": "SendMessageBatch", "QueueUrl": queue.url} | entries)
    assert bodies(queue.drain()) == numbers


def test_a_url_has_the_host_of_its_request(node, create_json):
    queue = create_json()
    response = post_json(node, "GetQueueUrl", {"QueueName": queue.name}, Host="localhost:1")
    assert response.json() == {"QueueUrl": f"http://localhost:1/{ACCOUNT}/{queue.name}"}


def test_an_invocation_id_deduplicates_only_equal_content(node, create_json):
    queue, header = create_json(), {"amz-sdk-invocation-id": "00000000-0000-4000-8000-000000000001"}
    sent = [post_json(node, "SendMessage", {"QueueUrl": queue.url, "MessageBody": b}, **header).json() for b in "aab"]
    assert sent[0] == sent[1]
    assert bodies(queue.drain()) == ["a", "b"]


def test_a_connection_is_kept_alive(node):
    with closing(http.client.HTTPConnection("127.0.0.1", node.ports["sqs"], timeout=30)) as connection:
        found = []
        for action in "ListQueues", "Unknown", "ListQueues":
            connection.request("POST", "/", b"{}", json_headers(action))
            with connection.getresponse() as response:
                response.read()
                found.append((response.status, response.will_close))
    assert found == [(200, False), (400, False), (200, False)]


def test_expect_continue(node):
    headers = json_headers("ListQueues") | {"Host": "127.0.0.1", "Expect": "100-continue", "Content-Length": 2}
    head = ["POST / HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
    with socket.create_connection(("127.0.0.1", node.ports["sqs"]), 30) as stream, stream.makefile("rb") as lines:
        stream.sendall("\r\n".join(head).encode())
        assert [lines.readline(), lines.readline()] == [b"HTTP/1.1 100 Continue\r\n", b"\r\n"]
        stream.sendall(b"{}")
        assert lines.readline() == b"HTTP/1.1 200 OK\r\n"


def test_a_request_holds_eight_mebibytes(node, create_json):
    queue, limit = create_json(), 8 * 1024 * 1024
    escaped = b'{"QueueUrl":"%s","MessageBody":"%s"}' % (queue.name.encode(), b"\\u0041" * 1024 * 1024)
    assert post_json(node, "SendMessage", escaped.ljust(limit)).json()["MD5OfMessageBody"] == md5("A" * 1024 * 1024)
    response = post_json(node, "SendMessage", escaped.ljust(limit + 1))
    assert (response.status, response.headers["x-amzn-query-error"]) == (400, f"{INVALID};Sender")
    assert queue.counts() == (1, 0, 0)


SEND = b'{"QueueUrl":"NAME","MessageBody":'


@pytest.mark.parametrize(
    ("action", "body", "code"),
    [
        ("Unknown", SEND + b'"x"}', "InvalidAction"),
        ("SendMessage", b'{"QueueUrl":"NAME"}', "MissingParameter"),
        ("SendMessage", b'{"MessageBody":"x"}', "MissingParameter"),
        ("SendMessage", b"[]", INVALID),
        ("SendMessage", SEND + b'"x"', INVALID),
        ("SendMessage", SEND + b'"\xff"}', INVALID),
        ("SendMessage", SEND + b'["x"]}', INVALID),
        ("SendMessage", SEND + b'"x","DelaySeconds":"soon"}', INVALID),
        ("SendMessage", SEND + b'"x","DelaySeconds":18446744073709551617}', INVALID),
        ("SendMessage", SEND + b'"x","MessageAttributes":{"a":{"DataType":"Binary","BinaryValue":"!"}}}', INVALID),
        pytest.param("SendMessage", SEND + b"[" * 100_000, INVALID, id="nested"),
        ("SendMessageBatch", b'{"QueueUrl":"NAME","Entries":"x"}', INVALID),
        # Parameters are checked before the queue.
        ("SendMessage", b'{"QueueUrl":"missing","MessageBody":"x","DelaySeconds":901}', INVALID),
    ],
)
def test_malformed_json_stores_nothing(node, create_json, action, body, code):
    queue = create_json()
    response = post_json(node, action, body.replace(b"NAME", queue.name.encode()))
    assert (response.status, response.headers["x-amzn-query-error"]) == (400, f"{code};Sender")
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize(
    ("form", "code"),
    [
        (b"Action=Unknown&MessageBody=x", "InvalidAction"),
        (b"Action=SendMessage", "MissingParameter"),
        (b"Action=SendMessage&MessageBody=%00", "InvalidMessageContents"),
        (b"Action=SendMessage&MessageBody=x&DelaySeconds=soon", INVALID),
        (b"Action=SendMessage&MessageBody=x&MessageAttribute.1.Name=a%00&MessageAttribute.1.Value.DataType=S", INVALID),
    ],
)
def test_a_malformed_form_stores_nothing(node, create_json, form, code):
    queue = create_json()
    response = post_form(node, form, f"/{ACCOUNT}/{queue.name}")
    assert response.status == 400
    assert f"<Code>{code}</Code>" in xml(response)
    assert b"\0" not in response.body, "XML cannot hold this character"
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "http://localhost:3000"}, 403),
        ({"Referer": "http://localhost:3000/"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
        ({"Sec-Fetch-Site": "same-origin"}, 403),
        ({"Host": "rebound.invalid"}, 403),
        ({"Host": "rebound.invalid", "Authorization": "AWS4-HMAC-SHA256 forged"}, 403),
        ({"Sec-Fetch-Site": "none"}, 200),
        ({"Host": "localhost:1"}, 200),
        ({"Host": "[::1]:1"}, 200),
    ],
    ids=str,
)
def test_an_open_node_keeps_web_pages_out(node, create_json, headers, status):
    queue = create_json()
    target = f"/{ACCOUNT}/{queue.name}?Action=SendMessage&MessageBody=x"
    assert request(node.ports["sqs"], "GET", target, headers=headers).status == status
    assert queue.counts() == (int(status == 200), 0, 0)
