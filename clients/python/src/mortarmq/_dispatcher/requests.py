"""The requests of `POST /v1/work`, each of which settles, renews and receives the jobs of any tasks."""

import os
import socket
import time
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import quote

from .._durations import milliseconds
from .._retry import Request, Settling, encode_json
from ..client import Client
from ..message import Delivery, decode_delivery
from .dispatcher import Receive
from .protocol import ACK, GROUP, RELEASE, Action, Write
from .state import Attempt


class Subscription(NamedTuple):
    """The terms on which a worker consumes its topics."""

    group: str
    lease_ms: int | None = None
    """Replaces that of the group."""
    on_dead: bool = False
    """Whether a dead-letter topic is read through its group `on_dead` instead."""


TASKS = Subscription(GROUP, on_dead=True)


class Settled(NamedTuple):
    """A request that has settled jobs, for tracing. It can cross a pipe."""

    jobs: list[tuple[Action, dict[str, Any]]]
    """Each action, with its message."""
    started_ns: int
    ended_ns: int


def worker_headers() -> dict[str, str]:
    """The broker shows this name to the operator."""
    return {"X-Narad-Client": f"mortarmq-python {quote(os.fsencode(socket.gethostname()))[:96]}:{os.getpid()}"}


def work_request(items: Sequence[str], receive: Receive | None, subscription: Subscription = TASKS) -> Request:
    """The items are already encoded, as are the results in them.

    It is not repeated, because its lane may have other tasks to serve. A failure moves the client to the next node.
    """
    body = f'{{"group":{encode_json(subscription.group)}'
    if not subscription.on_dead:
        body += ',"on_dead":false'
    if items:
        body += f',"settle":[{",".join(items)}]'
    if receive:
        terms = {"topics": receive.topics, "max": receive.max, "running": receive.running, "wait_ms": receive.wait_ms}
        if receive.ahead:
            terms["ahead"] = receive.ahead
        if subscription.lease_ms:
            terms["lease_ms"] = subscription.lease_ms
        body += f',"receive":{encode_json(terms | {"payload_encoding": "base64"})}'

    request = Request("POST", "/work", body=f"{body}}}".encode(), is_abandoned=lambda: True)
    request.wait = receive.wait_ms / 1000 if receive else 0
    request.outlasts_proxy = True
    request.expected_field = "results"
    return request


def write_request(write: Write) -> Request:
    """As a `work_request`, it is not repeated."""
    return Request("POST", *write, is_abandoned=lambda: True, outlasts_proxy=True, may_be_too_large=True)


def settlement_item(attempt: Attempt) -> str:
    assert attempt.settlement is not None
    if attempt.settlement is ACK:
        return _item(attempt, "ack") + "}"
    if attempt.settlement is RELEASE and attempt.is_ahead and attempt.message.get("cause") == "released":
        # The broker backs off from the second release in a row, but never after a postponement.
        return _item(attempt, "postpone") + ',"delay_ms":1}'

    action, reason, delay_ms, result, pauses_task, pauses_key, until, on_signal = attempt.settlement
    item = _item(attempt, action)
    if reason:
        item += f',"{"result_error" if action == "ack" else "reason"}":{encode_json(reason)}'
    if delay_ms is not None:
        item += f',"delay_ms":{delay_ms}'
    if result is not None:
        item += f',"result":{result}'
    if pauses_task:
        item += ',"pause":true'
    if pauses_key:
        item += ',"pause_key":true'
    if until:
        item += f',"until":{encode_json(until)}'
    if on_signal:
        item += ',"on_signal":true'
    return item + "}"


def renewal_item(attempt: Attempt) -> str:
    return f'{_item(attempt, "extend")},"lease_ms":{milliseconds("lease", attempt.lease)}}}'


def describe_settled(batch: Sequence[Attempt], started_ns: int) -> Settled:
    jobs = [(it.settlement.action, it.message | {"payload": ""}) for it in batch if it.settlement]
    return Settled(jobs, started_ns, time.time_ns())


def record_spans(client: Client, settled: Settled, group: str = GROUP) -> None:
    """Records one span for each task and action."""
    assert client._tracing is not None
    groups: dict[tuple[str, Action], list[Delivery]] = {}
    for action, fields in settled.jobs:
        groups.setdefault((fields["topic"], action), []).append(decode_delivery(fields, group))

    for (_, action), messages in groups.items():
        settling = Settling(action, messages)
        client._tracing._record_settlement(settling, client._nodes.current, settled.started_ns, settled.ended_ns)


def _item(attempt: Attempt, action: str) -> str:
    """An object without its closing brace."""
    handle = encode_json(attempt.message["receipt_handle"])
    return f'{{"topic":{encode_json(attempt.task.name)},"receipt_handle":{handle},"action":"{action}"'
