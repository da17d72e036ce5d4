"""Spans by OpenTelemetry's messaging conventions. Install the extra `otel`."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import urlsplit

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, TracerProvider

from ._database import outbox
from ._retry import Request, Settling
from .errors import MortarMQError, Postpone
from .message import Delivery, handled

type _Attributes = dict[str, str | int]


@dataclass(slots=True)
class _Traced:
    request: Request
    response: Any = None


class OpenTelemetry:
    """Pass this to a client as `tracing`. It uses the global propagator, and by default the global provider.

    Once a process has created one, its outbox rows carry the context of the current span.
    """

    def __init__(self, tracer_provider: TracerProvider | None = None) -> None:
        self._tracer = trace.get_tracer("mortarmq", tracer_provider=tracer_provider)
        outbox.add_span_context = _with_current_context

    @contextmanager
    def _process(self, message: Delivery, url: str) -> Iterator[None]:
        attributes = _common("process", "process", message.topic, url)
        attributes |= _identity(message.id, message.partition, message.sequence) | {
            "messaging.consumer.group.name": message.group,
            "messaging.message.body.size": len(message.value),
            "messaging.mortarmq.message.attempt": message.attempt,
            "messaging.mortarmq.message.cause": message.cause,
        }

        token = context.attach(propagate.extract(message.headers, context.Context()))
        try:
            with self._span(SpanKind.CONSUMER, attributes, [message.headers]):
                yield
        finally:
            context.detach(token)

    @contextmanager
    def _request(self, request: Request, url: str) -> Iterator[_Traced]:
        """One span covers all retries. Send the returned request, and store its response."""
        assert request.span is not None
        is_single = "message" in request.body
        messages = [request.body["message"]] if is_single else request.body["messages"]
        attributes = _common("send", "send", request.span.topic, url) | _batch(len(messages))
        own_contexts = [message["headers"] for message in messages if _has_own_context(message)]
        kind = SpanKind.CLIENT if len(own_contexts) == len(messages) else SpanKind.PRODUCER

        with self._span(kind, attributes, own_contexts) as span:
            injected: dict[str, str] = {}
            propagate.inject(injected)
            sent = [_with_context(message, injected) for message in messages]
            body = request.body | ({"message": sent[0]} if is_single else {"messages": sent})
            traced = _Traced(replace(request, body=body))
            yield traced

            if len(stored := traced.response.get("messages", ())) == 1:
                span.set_attributes(_identity(stored[0].get("id"), stored[0]["partition"], stored[0]["offset"] + 1))

    def _record_settlement(self, settling: Settling, url: str, started_ns: int, ended_ns: int) -> None:
        """For a request that has ended, possibly in another process."""
        attributes = _settling(settling, url)
        links = list(_links(message.headers for message in settling.messages))
        name = _name(attributes)
        span = self._tracer.start_span(name, None, SpanKind.CLIENT, attributes, links, start_time=started_ns)
        span.end(ended_ns)

    @contextmanager
    def _span(self, kind: SpanKind, attributes: _Attributes, linked: Iterable[Mapping[str, str]]) -> Iterator[Span]:
        span = self._tracer.start_span(_name(attributes), kind=kind, attributes=attributes, links=list(_links(linked)))

        with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
            try:
                yield span
            except Postpone:
                raise
            except BaseException as error:
                code = error.code if isinstance(error, MortarMQError) else None
                span.set_attribute("error.type", code or type(error).__qualname__)
                span.set_status(StatusCode.ERROR)
                span.record_exception(error)
                raise


def _common(operation_type: str, name: str, topic: str, url: str) -> _Attributes:
    server = urlsplit(url)
    return {
        "messaging.system": "mortarmq",
        "messaging.operation.type": operation_type,
        "messaging.operation.name": name,
        "messaging.destination.name": topic,
        "server.address": server.hostname or "",
        "server.port": server.port or (443 if server.scheme == "https" else 80),
    }


def _settling(settling: Settling, url: str) -> _Attributes:
    first = settling.messages[0]
    attributes = _common("settle", settling.action, first.topic, url) | _batch(len(settling.messages))
    return attributes | {"messaging.consumer.group.name": first.group}


def _name(attributes: _Attributes) -> str:
    return f"{attributes['messaging.operation.name']} {attributes['messaging.destination.name']}"


def _identity(job_id: str | None, partition: int, sequence: int) -> _Attributes:
    job: _Attributes = {"messaging.mortarmq.job.id": job_id} if job_id else {}
    return job | {
        "messaging.destination.partition.id": str(partition),
        "messaging.message.id": f"{partition}:{sequence}",
    }


def _batch(count: int) -> _Attributes:
    return {"messaging.batch.message_count": count} if count > 1 else {}


def _links(carriers: Iterable[Mapping[str, str]]) -> Iterator[Link]:
    for headers in carriers:
        creation = trace.get_current_span(propagate.extract(headers, context.Context())).get_span_context()
        if creation.is_valid:
            yield Link(creation)


def _has_own_context(message: dict[str, Any]) -> bool:
    """A context that was copied from the handled message does not count."""
    parent = handled.get()
    return message.get("headers", {}).get("traceparent") not in (None, parent and parent.traceparent)


def _with_context(message: dict[str, Any], injected: dict[str, str]) -> dict[str, Any]:
    if _has_own_context(message):
        return message
    return message | {"headers": message.get("headers", {}) | injected}


def _with_current_context(message: dict[str, Any]) -> dict[str, Any]:
    injected: dict[str, str] = {}
    propagate.inject(injected)
    return _with_context(message, injected)
