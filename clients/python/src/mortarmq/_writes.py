"""Builds the request that several calls share, and finds each call's part of its response. There is no I/O here."""

import json
import math
from collections.abc import Hashable, Iterable
from typing import Any

from ._http import HttpRequest, Response
from ._retry import Attempts, Combinable, Result, is_temporary

_PREFIX, _SUFFIX = b'{"messages":[', b"]}"
_encode_names = json.JSONEncoder(separators=(",", ":")).encode
"""It writes ASCII, so that one call's invalid name raises no error in the thread of another."""

type _Write = list[Attempts]
"""One save, one transaction, or all the publishes to one topic, which are stored together or not at all."""


class SharedRequest:
    """Starts the attempt of each call."""

    def __init__(self, calls: Iterable[Attempts]) -> None:
        writes: dict[Hashable, _Write] = {}
        for call in calls:
            kind, topic, _ = combinable_of(call)
            writes.setdefault(topic if kind == "produce" else call, []).append(call)
        self._writes = list(writes.values())

        first = self._writes[0][0]
        if len(self._writes) == 1:
            self.http: HttpRequest = first.next()._replace(content=_body_of(self._writes[0]))
        else:
            content = b'{"writes":[%b]}' % b",".join(map(_encode, self._writes))
            self.http = first.next("/v1/writes")._replace(content=content)

        for write in self._writes:
            for call in write:
                if call is not first:
                    call.share_attempt(first)

    def is_blocked(self, result: Result) -> bool:
        """Whether a gateway does not pass `POST /v1/writes` on."""
        return len(self._writes) > 1 and isinstance(result, Response) and result.status in (403, 404, 405)

    def divide(self, result: Result) -> tuple[dict[Attempts, Result | None], set[str]]:
        """Returns what each call's own route would have responded, and the topics that have failed temporarily.

        A call has `None` if it must go alone to find out.
        """
        shares: dict[Attempts, Result | None] = {}
        failed = set()
        has_own_results = len(self._writes) == 1 or (isinstance(result, Response) and result.status == 200)
        for write, own in zip(self._writes, self._results(result), strict=True):
            if has_failed_temporarily(own):
                failed.add(combinable_of(write[0]).topic)

            if not isinstance(own, Response) or (has_own_results and len(write) == 1):
                shares |= dict.fromkeys(write, own)
            elif own.status < 300:
                shares |= _divide_messages(write, own)
            else:
                # A refusal of several calls may be due to one of them, or to their number.
                outcome = (own.body or {}).get("outcome", "refused" if own.status < 500 else "unknown")
                shares |= dict.fromkeys(write, None if outcome == "refused" else own)
        return shares, failed

    def _results(self, result: Result) -> list[Result]:
        count = len(self._writes)
        if count == 1 or not isinstance(result, Response) or result.status >= 300:
            return [result] * count

        items = (result.body or {}).get("results")
        if not isinstance(items, list) or len(items) != count:
            return [_unreadable(result)] * count
        return [_response_of(item, result) for item in items]


def has_failed_temporarily(result: Result) -> bool:
    return not isinstance(result, Response) or is_temporary(result.status)


def combinable_of(call: Attempts) -> Combinable:
    assert call.request.combinable is not None
    return call.request.combinable


def _encode(write: _Write) -> bytes:
    kind, topic, _ = combinable_of(write[0])
    query = write[0].request.query
    # In a query, an empty group stands for the default.
    members = {"topic": topic} | {name: query[name] for name in ("group", "receipt_handle") if query.get(name)}
    return f'{_encode_names(members)[:-1]},"{kind}":'.encode() + _body_of(write) + b"}"


def _body_of(write: _Write) -> bytes:
    if len(write) == 1:
        return write[0].content
    return _PREFIX + b",".join([call.content[len(_PREFIX) : -len(_SUFFIX)] for call in write]) + _SUFFIX


def _response_of(item: Any, whole: Response) -> Response:
    if not isinstance(item, dict) or not isinstance(item.get("status"), int):
        return _unreadable(whole)
    retry_after = str(math.ceil(item["retry_after_ms"] / 1000)) if "retry_after_ms" in item else ""
    return Response(item["status"], retry_after, whole.content, item)


def _divide_messages(write: _Write, response: Response) -> dict[Attempts, Response]:
    body = response.body or {}
    stored = body.get("messages")
    if not isinstance(stored, list) or len(stored) != sum(combinable_of(call).messages for call in write):
        return dict.fromkeys(write, _unreadable(response))

    shares = {}
    first = 0
    for call in write:
        end = first + combinable_of(call).messages
        shares[call] = Response(response.status, "", response.content, body | {"messages": stored[first:end]})
        first = end
    return shares


def _unreadable(response: Response) -> Response:
    """A success without a body leaves the outcome unknown. The status 204 would confirm a save."""
    return response._replace(status=200, body=None)
