"""A queue seen through boto3, and the errors of the API."""

import hashlib
import itertools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from botocore.exceptions import ClientError

from harness import until

type Json = dict[str, Any]

ACCOUNT = "000000000000"
INVALID = "InvalidParameterValue"
PREFIX = "AWS.SimpleQueueService."
NO_QUEUE = PREFIX + "NonExistentQueue"

# The status of each code other than 400, and the JSON type where it is not the code without its prefix.
_STATUSES = {
    "MissingAuthenticationToken": 403,
    "InvalidClientTokenId": 403,
    "SignatureDoesNotMatch": 403,
    "AccessDenied": 403,
    "OverLimit": 403,
    "ReceiptHandleIsInvalid": 404,
    "ResourceNotFoundException": 404,
    "InternalError": 500,
    "ServiceUnavailable": 503,
}
_TYPES = {
    NO_QUEUE: "QueueDoesNotExist",
    "QueueAlreadyExists": "QueueNameExists",
    INVALID: "InvalidParameterValueException",
    "MissingParameter": "MissingRequiredParameterException",
    "AccessDenied": "AccessDeniedException",
}
_NUMBERS = itertools.count()


def assert_error(error: Any, code: str) -> None:
    """Checks the code, status, fault and type of a ClientError."""
    found, metadata = error.response["Error"], error.response["ResponseMetadata"]
    status = _STATUSES.get(code, 400)
    assert (found["Code"], metadata["HTTPStatusCode"]) == (code, status), found
    assert found["Type"] == ("Sender" if status < 500 else "Receiver")
    assert found["Message"]
    assert metadata["RequestId"]
    if "json" in metadata["HTTPHeaders"]["content-type"]:
        assert found["QueryErrorCode"] == _TYPES.get(code, code.removeprefix(PREFIX))


@contextmanager
def rejected(code: str, phrase: str = "") -> Iterator[None]:
    with pytest.raises(ClientError) as caught:
        yield
    assert_error(caught.value, code)
    assert phrase in caught.value.response["Error"]["Message"]


def fresh_name() -> str:
    return f"q{next(_NUMBERS):04}"


def arn(name: str) -> str:
    return f"arn:aws:sqs:us-east-1:{ACCOUNT}:{name}"


def md5(text: str) -> str:
    return hashlib.md5(text.encode()).hexdigest()


def text(value: str, data_type: str = "String") -> Json:
    return {"DataType": data_type, "StringValue": value}


def bodies(messages: list[Json]) -> list[str]:
    return [message["Body"] for message in messages]


def output(response: Json) -> Json:
    return {name: value for name, value in response.items() if name != "ResponseMetadata"}


def _strings(attributes: Json) -> dict[str, str]:
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in attributes.items()}


class Queue:
    """Short forms of the common calls. Any other action of the client is a method too, with `QueueUrl` filled in."""

    def __init__(self, sqs: Any, name: str) -> None:
        self.sqs = sqs
        self.name = name
        self.url = f"{sqs.meta.endpoint_url}/{ACCOUNT}/{name}"
        self.arn = arn(name)

    @classmethod
    def create(cls, sqs: Any, name: str = "", *, fifo: bool = False, **attributes: Any) -> Queue:
        queue = cls(sqs, (name or fresh_name()) + (".fifo" if fifo else ""))
        given = _strings(attributes | ({"FifoQueue": True} if fifo else {}))
        created = sqs.create_queue(QueueName=queue.name, **({"Attributes": given} if given else {}))
        assert created["QueueUrl"] == queue.url
        return queue

    def __getattr__(self, action: str) -> Any:
        method = getattr(self.sqs, action)
        return lambda **parameters: output(method(QueueUrl=self.url, **parameters))

    def _message(self, body: str, parameters: Json) -> Json:
        ids = {"MessageGroupId": "g", "MessageDeduplicationId": md5(body)} if self.name.endswith(".fifo") else {}
        return {"MessageBody": body} | ids | parameters

    def send(self, body: str = "x", **parameters: Any) -> Any:
        """Sends a message. On a FIFO queue, its group defaults to `g` and its deduplication id to its MD5."""
        return self.send_message(**self._message(body, parameters))

    def fill(self, contents: list[str], **parameters: Any) -> None:
        for start in range(0, len(contents), 10):
            batch = enumerate(contents[start : start + 10])
            entries = [{"Id": str(index)} | self._message(body, parameters) for index, body in batch]
            assert len(self.send_message_batch(Entries=entries)["Successful"]) == len(entries)

    def receive(self, **parameters: Any) -> list[Json]:
        """One receive, by default of up to ten messages with all their attributes."""
        defaults = {"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
        return list(self.receive_message(**defaults | parameters).get("Messages", []))

    def take(self, **parameters: Any) -> Json:
        """Waits for one message."""
        (message,) = self.receive(MaxNumberOfMessages=1, WaitTimeSeconds=20, **parameters)
        return message

    def drain(self) -> list[Json]:
        """Receives and deletes all visible messages."""
        found = []
        while messages := self.receive():
            found += messages
            entries = [{"Id": str(index), "ReceiptHandle": m["ReceiptHandle"]} for index, m in enumerate(messages)]
            assert len(self.delete_message_batch(Entries=entries)["Successful"]) == len(entries)
        return found

    def delete(self, message: Json) -> None:
        self.delete_message(ReceiptHandle=message["ReceiptHandle"])

    def change(self, message: Json, seconds: int) -> None:
        self.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)

    def attributes(self) -> Json:
        return dict(self.get_queue_attributes(AttributeNames=["All"])["Attributes"])

    def configure(self, **attributes: Any) -> None:
        self.set_queue_attributes(Attributes=_strings(attributes))

    def counts(self) -> tuple[int, ...]:
        """The visible, not visible and delayed messages."""
        found = self.attributes()
        return tuple(int(found[f"ApproximateNumberOfMessages{kind}"]) for kind in ("", "NotVisible", "Delayed"))

    def await_counts(self, *counts: int) -> None:
        until(lambda: self.counts() == counts)

    def redrive_policy(self, receives: int | str = 1) -> Json:
        """The policy that makes this queue the dead-letter queue of another."""
        return {"deadLetterTargetArn": self.arn, "maxReceiveCount": receives}

    def move_task(self) -> Json:
        """The newest task that moves messages out of this queue."""
        (task,) = self.sqs.list_message_move_tasks(SourceArn=self.arn)["Results"]
        return dict(task)

    def await_move_task(self) -> Json:
        until(lambda: self.move_task()["Status"] != "RUNNING", 90)
        return self.move_task()
