"""The requests of `POST /v1/work`, each of which settles, renews and receives the jobs of any tasks."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from ..._durations import milliseconds
from ..._operations import path
from ..._retry import Request, Settling, encode_json
from ...client import Client
from ...errors import MortarMQError, NotFoundError, UnavailableError
from ...message import Delivery, decode_delivery
from .._definition import GROUP
from .dispatcher import Receive
from .state import Attempt


def work_request(items: Sequence[str], receive: Receive | None) -> Request:
    """The items are already encoded, as are the results in them.

    It is not repeated, because its lane may have other tasks to serve. A failure moves the client to the next node.
    """
    body = f'{{"group":"{GROUP}"'
    if items:
        body += f',"settle":[{",".join(items)}]'
    if receive:
        terms = receive._asdict() | {"payload_encoding": "base64"}
        body += f',"receive":{encode_json(terms)}'

    request = Request("POST", "/work", body=f"{body}}}".encode(), is_abandoned=lambda: True)
    request.wait = receive.wait_ms / 1000 if receive else 0
    request.outlasts_proxy = True
    request.expected_field = "results"
    return request


def send_first(client: Client, request: Request, topic: str) -> Any:
    """Sends a worker's first request, and raises a permanent error if the broker is too old for it.

    A broker of 0.4.0 answers with the same 404 as a proxy without a backend. Only the broker also finds the topic.
    """
    request.final_code = "UPGRADE_REQUIRED"
    request.outlasts_proxy = False
    has_found_topic = False
    while True:
        try:
            return client._send(request)
        except MortarMQError as error:
            if error.code == "UPGRADE_REQUIRED" or (error.status in (404, 405) and (error.code or has_found_topic)):
                refusal = NotFoundError("the broker is too old to serve a task worker")
                refusal.remedy = "Task workers need MortarMQ 0.5.0 or later on every node."
                raise refusal from error
            if error.code or error.status is None:
                raise
            if error.status not in (404, 405):
                raise UnavailableError(*error.args) from error

        with suppress(NotFoundError):
            client._send(Request("GET", path(topic), is_abandoned=request.is_abandoned, outlasts_proxy=True))
        has_found_topic = True


def settlement_item(attempt: Attempt) -> str:
    assert attempt.settlement is not None
    action, reason, delay_ms, result = attempt.settlement
    item = _item(attempt, action)
    if reason:
        item += f',"{"result_error" if action == "ack" else "reason"}":{encode_json(reason)}'
    if delay_ms is not None:
        item += f',"delay_ms":{delay_ms}'
    if result is not None:
        item += f',"result":{result}'
    return item + "}"


def renewal_item(attempt: Attempt) -> str:
    return f'{_item(attempt, "extend")},"lease_ms":{milliseconds("lease", attempt.lease)}}}'


@contextmanager
def settlement_spans(client: Client, request: Request, batch: Sequence[Attempt]) -> Iterator[None]:
    """Records one span for each task and action."""
    assert client._tracing is not None
    groups: dict[tuple[str, str], list[Delivery]] = {}
    for attempt in batch:
        assert attempt.settlement is not None
        key = (attempt.task.name, attempt.settlement.action)
        groups.setdefault(key, []).append(decode_delivery(attempt.message, GROUP))

    with ExitStack() as spans:
        for (_, action), messages in groups.items():
            spans.enter_context(client._tracing._settle(request, Settling(action, messages), client._nodes.current))
        yield


def _item(attempt: Attempt, action: str) -> str:
    """An object without its closing brace."""
    handle = encode_json(attempt.message["receipt_handle"])
    return f'{{"topic":{encode_json(attempt.task.name)},"receipt_handle":{handle},"action":"{action}"'
