"""Retries and failover of one request. There is no I/O here, so the blocking and the asyncio client share it."""

import functools
import json
import math
import random
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple
from urllib.parse import urlencode

from . import errors
from ._http import ConnectError, HttpRequest, Response, Timeouts, TransportError, parse_url
from ._nodes import Nodes
from .message import Delivery, log

TRANSIENT = (errors.OutcomeUnknownError, errors.UnavailableError, errors.UnreachableError)
"""The errors that a worker outlasts."""
# The broker remembers an idempotency key for at least 60 s (P3). A later retry could store the message again.
_REPEAT_WINDOW = 50.0
_FIRST_PAUSE = 0.02
_PUNCTUAL = 0.05
"""A timeout that fires later than this was held up by a blocked event loop."""
_LATE_REPEATS_MAX = 3
_TOO_LARGE = (413, 414, 431)
_TIMEOUT_MAX = 2_000_000
"""A socket takes no longer one."""

type Result = Response | TransportError


class Sending(NamedTuple):
    """The request publishes the `messages` or the `message` of its body."""

    topic: str


class Settling(NamedTuple):
    action: str
    messages: Sequence[Delivery]


class Combinable(NamedTuple):
    """The request can be a write of `POST /v1/writes`."""

    kind: Literal["produce", "save", "transaction"]
    topic: str
    messages: int = 0
    """The number of messages in its body."""


@dataclass(slots=True)
class Request:
    method: str
    path: str
    query: Mapping[str, object] = field(default_factory=dict)
    body: Any = None
    """A JSON value, or its encoding as bytes."""
    headers: Mapping[str, str] = field(default_factory=dict)
    is_repeatable: bool = True
    """Whether it may be sent again after an attempt that may have taken effect."""
    wait: float = 0
    """The time that the broker may take on purpose, in addition to the timeout."""
    timeout: float | None = None
    """Replaces the client's."""
    is_abandoned: Callable[[], bool] = lambda: False
    """Ends the retries early."""
    size_max: float = math.inf
    """A body of more bytes is refused without being sent."""
    span: Sending | None = None
    """Describes the request for tracing."""
    delay: float = 0
    """How long to sleep before the first attempt."""
    is_answered_in_headers: bool = False
    """Whether the caller gets the `Mortar-` headers of the response, without that prefix, in place of its body."""
    final_code: str | None = None
    """An error code or subcode that is usually retried, but not for this request."""
    combinable: Combinable | None = None
    outlasts_proxy: bool = False
    """Whether a response that is not the broker's counts as an outage, once the client has connected."""
    may_be_too_large: bool = False
    """Whether a proxy's refusal of its size is final despite `outlasts_proxy`, as it is for any publish."""
    expected_field: str | None = None
    """A field of the broker's response. A success without it comes from something else."""
    on_attempt: Callable[[], None] | None = None
    """Is called before each attempt."""

    def may_share(self) -> bool:
        """Whether its first attempt may share a request with others, which has none of its own options."""
        if not self.combinable or self.headers or self.timeout or self.on_attempt:
            return False
        # A name in a path can also be bytes, which JSON cannot hold.
        return isinstance(self.combinable.topic, str) and isinstance(self.query.get("group", ""), str)


class Attempts:
    """Call `next`, send the request, and pass the result to `accept`. Unless that succeeds, `pause` and repeat."""

    def __init__(self, nodes: Nodes, request: Request) -> None:
        self._nodes, self.request = nodes, request
        self._timeout = request.timeout or nodes.timeout
        self._deadline = time.monotonic() + self._timeout
        self.content = _encode_body(request.body)
        if (size := len(self.content)) > request.size_max:
            raise errors.InvalidRequestError(f"the request has {size} bytes, and the limit is {request.size_max}")
        # A node that hangs gets a third of the time, so that two others can be tried.
        self.timeouts = Timeouts(_finite(self._timeout / 3), _finite(self._timeout / 3 + request.wait))
        self._count = 0
        self._late_repeats = 0
        self._retry_after = 0.0
        self._failures: dict[str, errors.MortarMQError] = {}
        self._unknown: errors.MortarMQError | None = None
        self.body: Any = None

    def next(self, target: str | None = None) -> HttpRequest:
        """`target` replaces the path and the query."""
        if self.request.on_attempt:
            self.request.on_attempt()
        self._url, self._sent_at = self._nodes.current, time.monotonic()
        self._count += 1
        headers = {**self._nodes.headers, **self.request.headers}
        url = parse_url(self._url + (target or _target_of(self.request)))
        return HttpRequest(self.request.method, url, headers, self.content)

    def share_attempt(self, other: Attempts) -> None:
        """Takes the place of `next` if the request of `other` carries this one's write too."""
        self._url, self._sent_at = other._url, other._sent_at
        self._count += 1

    def discount_if_late(self, result: Result) -> bool:
        """Whether a blocked event loop has made the connection time out. That attempt and its time then do not count.

        A read needs no such care: it times out only after the loop has polled its socket. A connection takes several
        turns of the loop.
        """
        elapsed = time.monotonic() - self._sent_at
        is_timeout = isinstance(result, ConnectError) and isinstance(result.__cause__, TimeoutError)
        is_late = is_timeout and elapsed > self._timeout / 3 + _PUNCTUAL
        # After an unknown outcome, the deadline also keeps a repeat within the broker's window (P3).
        if not is_late or self._unknown or self._late_repeats == _LATE_REPEATS_MAX:
            return False

        self._late_repeats += 1
        self._count -= 1
        self._deadline += elapsed
        return True

    def accept(self, result: Result) -> bool:
        """Whether the request has succeeded, and `body` is set. Raises its error if a retry cannot help."""
        is_transient, self._retry_after = True, 0.0
        if isinstance(result, TransportError):
            error = _error_without_response(self._url, result)
            if isinstance(result, ConnectError) and not is_certificate_error(error):
                self._nodes.outage.record_failure(self._url, error.args[0])
        else:
            self.body = result.body
            if self.request.is_answered_in_headers and b"mortar-offset" in result.headers:
                self.body = _mortar_headers(result)
            is_stale = self.body is not None and "stale" in self.body
            if self._is_success(result.status):
                self._nodes.has_connected = True
                self._nodes.outage.record_response(self._url)
                for warning in (self.body or {}).get("warnings", ()):
                    log.warning("%s", warning)
                if is_stale:
                    self._nodes.fail_over(self._url)
                return True
            error = self._error_of(result)
            if self._unknown and isinstance(error, errors.StaleLeaseError) and error.acked:
                # A plain ack proves that no attempt has committed, so the outcome is known.
                if error.committed is False:
                    raise error

                # The attempt with the unknown outcome has committed the transaction.
                return True
            error._is_stale = is_stale
            is_transient = is_stale or isinstance(error, errors.OutcomeUnknownError | errors.UnavailableError)
            if result.status == 429 and result.retry_after.isdecimal():
                self._retry_after = float(result.retry_after)
        if isinstance(error, errors.OutcomeUnknownError):
            error = self._note_unknown(error)
        self._failures[self._url] = error
        if self.request.final_code and self.request.final_code in (error.code, error.subcode):
            is_transient = False
        if not is_transient or (self._unknown and not self.request.is_repeatable):
            raise self._final(error)

        # A password lockout is long, and applies to one node only.
        if self._retry_after > self._timeout / 3 and len(self._failures) < len(self._nodes.urls):
            self._retry_after = 0.0
        if not self._retry_after:
            self._nodes.fail_over(self._url)
        return False

    def pause(self) -> float:
        """The time to wait before the next attempt. Raises the error of the request if there is no time for one."""
        rounds, rest = divmod(self._count, len(self._nodes.urls))
        backoff = 0 if rest else min(_FIRST_PAUSE * 2 ** min(rounds - 1, 10), self._timeout / 20, 1)
        pause = max(backoff * random.uniform(0.5, 1), self._retry_after)
        failures = list(self._failures.values())
        is_hopeless = len(failures) == len(self._nodes.urls) and all(map(is_certificate_error, failures))
        if is_hopeless or self.request.is_abandoned() or time.monotonic() + pause >= self._deadline:
            # A response says more about the cluster than a node that is down.
            raise self._final(max(failures, key=lambda failure: failure.status is not None))
        return pause

    def _is_success(self, status: int) -> bool:
        expected = self.request.expected_field
        if status == 204:
            return expected is None or self.request.method == "GET"
        return 200 <= status < 300 and self.body is not None and (expected is None or expected in self.body)

    def _error_of(self, response: Response) -> errors.MortarMQError:
        error = _error_of_response(self._url, response, self.body or {})
        # A proxy refuses a request that is too large every time.
        may_be_too_large = self.request.may_be_too_large or self.request.span is not None
        is_too_large = may_be_too_large and response.status in _TOO_LARGE
        if error.code is None and self.request.outlasts_proxy and self._nodes.has_connected and not is_too_large:
            self._nodes.outage.record_failure(self._url, error.args[0])
            return _copy(error, errors.OutcomeUnknownError)

        self._nodes.outage.record_response(self._url)
        return error

    def _note_unknown(self, error: errors.OutcomeUnknownError) -> errors.MortarMQError:
        if self.request.method == "GET":
            return _copy(error, errors.UnavailableError if error.code else errors.UnreachableError)
        self._unknown = self._unknown or error
        self._deadline = min(self._deadline, self._sent_at + _REPEAT_WINDOW)
        return error

    def _final(self, error: errors.MortarMQError) -> errors.MortarMQError:
        """A refusal describes only its own attempt, so it does not undo an earlier unknown outcome (P2)."""
        if self._unknown is None or isinstance(error, errors.OutcomeUnknownError):
            return error
        self._unknown.args = (f"{self._unknown.args[0]}; a retry failed too: {error.args[0]}",)
        self._unknown.__cause__ = error
        return self._unknown


def error_of_item(item: Mapping[str, Any]) -> errors.MortarMQError:
    """The error of one item of a batch response."""
    body = {"error": item.get("error", ""), "code": item.get("code"), "outcome": "refused"}
    return _error_of_response("", Response(item["status"], "", b"", body), body)


def is_certificate_error(error: errors.MortarMQError) -> bool:
    return isinstance(error, errors.UnreachableError) and isinstance(error.__cause__, ssl.SSLCertVerificationError)


def is_temporary(status: int) -> bool:
    return status == 429 or status >= 500


def _target_of(request: Request) -> str:
    query = [
        (name, str(item))
        for name, value in request.query.items()
        if value is not None
        for item in (value if isinstance(value, list) else (value,))
    ]
    return f"/v1{request.path}?{_encode_query(tuple(query))}" if query else f"/v1{request.path}"


def _encode_body(body: object) -> bytes:
    if body is None:
        return b""
    return body if isinstance(body, bytes) else encode_json(body).encode()


def _mortar_headers(response: Response) -> dict[str, str]:
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in response.headers.items()}
    return {name.removeprefix("mortar-"): value for name, value in headers.items() if name.startswith("mortar-")}


def _error_without_response(url: str, cause: TransportError) -> errors.MortarMQError:
    error: errors.MortarMQError
    if isinstance(cause, ConnectError):
        error = errors.UnreachableError(f"cannot connect to {url}: {cause}")
        if isinstance(cause.__cause__, ssl.SSLCertVerificationError):
            error.remedy = _TLS_REMEDY
    else:
        error = errors.OutcomeUnknownError(f"no response from {url}: {cause}")
    error.__cause__ = cause.__cause__
    return error


def _error_of_response(url: str, response: Response, body: dict[str, Any]) -> errors.MortarMQError:
    status = response.status
    kind = _BY_STATUS.get(status, errors.UnavailableError if status >= 500 else errors.InvalidRequestError)
    error: errors.MortarMQError
    if body.keys() >= {"error", "code", "outcome"}:
        if "job" in body:
            kind = errors.JobConflictError
        error = (kind if body["outcome"] == "refused" else errors.OutcomeUnknownError)(body["error"])
        error.code, error.subcode = body["code"], body.get("subcode")
        if error.outcome == "refused" and "job" not in body:
            error.remedy = _REMEDY_BY_CODE.get(body["code"], error.remedy)

        if isinstance(error, errors.JobConflictError):
            error.job = body["job"]
        if isinstance(error, errors.StaleLeaseError) and body.get("acked"):
            error.acked, error.remedy = True, "Do not repeat it: an earlier request has acked the messages."
            error.committed = body.get("committed")
            if error.committed is False:
                error.remedy = "Publish the output if you need it: the messages were acked without it."
    else:
        start = response.content[:800].decode(errors="replace")[:200]
        text = f"{url} responded with status {status}, but not as a broker does: {start!r}"
        # A proxy can fail after it has passed the request on.
        error = kind(text) if 300 <= status < 500 else errors.OutcomeUnknownError(text)
        if isinstance(error, errors.NotFoundError | errors.InvalidRequestError | errors.StaleLeaseError):
            error.remedy = _PROXY_LIMIT_REMEDY if status in _TOO_LARGE else _MISDIRECTED_REMEDY
    error.status = status
    return error


def _copy(error: errors.MortarMQError, kind: type[errors.MortarMQError]) -> errors.MortarMQError:
    copy = kind(*error.args)
    copy.code, copy.subcode, copy.status, copy.__cause__ = error.code, error.subcode, error.status, error.__cause__
    return copy


def _finite(seconds: float) -> float | None:
    return seconds if seconds < _TIMEOUT_MAX else None


_encode_query = functools.lru_cache(256)(urlencode)
encode_json = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode
_TLS_REMEDY = "Pass the broker's CA certificate as `tls_ca` or in MORTARMQ_TLS_CA, and use a host name that it covers."
_MISDIRECTED_REMEDY = (
    "Check that the URL is that of a broker's HTTP listener, such as http://127.0.0.1:7191, "
    "and that the broker is not older than this client."
)
_PROXY_LIMIT_REMEDY = (
    "The request is too large, probably for a proxy: raise its limit, such as nginx's `client_max_body_size`. "
    "Bytes and text grow by a third in Base64."
)
_REMEDY_BY_CODE = {
    "EXCHANGE_EXISTS_MISMATCH": "An exchange cannot change: use another name, or delete it first.",
    "JOB_CONFLICT": "A repeat must have the same value and key, so leave out what varies, such as the time.",
    "NO_ROUTE": "Check the routing key and `list_bindings`, or pass `mandatory=False` to discard such messages.",
    "UNKNOWN_EXCHANGE": "Check the name. `create_exchange` creates an exchange.",
    "UNKNOWN_JOB": "Check the topic and the position, or the id. A group has no jobs from before its start.",
    "UNKNOWN_SCHEDULE": "Check the name. `schedules` lists them.",
    "QUEUE_FULL": "Add consumers, or raise the topic's `max_ready` or `max_ready_bytes`.",
    "UPGRADE_REQUIRED": "Finish upgrading every node.",
}
_BY_STATUS: dict[int, type[errors.RefusedError]] = {
    401: errors.AuthenticationError,
    403: errors.ForbiddenError,
    404: errors.NotFoundError,
    409: errors.ConflictError,
    410: errors.StaleLeaseError,
    429: errors.UnavailableError,
}
