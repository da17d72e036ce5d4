"""The access keys of the harness's tokens."""

import hashlib
import hmac

from harness.nodes import token

from .clients import Key

SECRET = "an SQS secret that is only for tests"


def key(name: str, of_token: str | None = None) -> Key:
    digest = hashlib.sha256((of_token or token(name)).encode()).digest()
    signed = b"mortarmq-sqs-1\0" + name.encode() + b"\0" + digest
    return Key(name, hmac.new(SECRET.encode(), signed, "sha256").hexdigest())
