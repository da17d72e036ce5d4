"""Client for the MortarMQ message broker.

`mortarmq.tasks` runs functions in the background, and `mortarmq.django` does so for Django's tasks.

`Client` publishes and manages topics, and `Worker` runs a handler for each message. `AsyncClient` and `AsyncWorker`
do the same with asyncio. `mortarmq.sqlite` and `mortarmq.postgres` make a handler idempotent, `mortarmq.otel` records
spans, and `mortarmq.testing` starts a broker for tests.
"""

from .client import AsyncClient, Client
from .errors import (
    AuthenticationError,
    ConflictError,
    ForbiddenError,
    HandlerTimeoutError,
    InvalidRequestError,
    JobConflictError,
    LeaseLostError,
    MortarMQError,
    NotFoundError,
    OutcomeUnknownError,
    Postpone,
    RefusedError,
    Reject,
    Retry,
    StaleLeaseError,
    UnavailableError,
    UnreachableError,
)
from .message import DeadLetter, Delivery, Message, Outgoing, Publish, Published, Routed
from .search import BulkResult, IncompleteSearchError, JobCount, JobQuery
from .worker import AsyncWorker, Worker

__all__ = [
    "AsyncClient",
    "AsyncWorker",
    "AuthenticationError",
    "BulkResult",
    "Client",
    "ConflictError",
    "DeadLetter",
    "Delivery",
    "ForbiddenError",
    "HandlerTimeoutError",
    "IncompleteSearchError",
    "InvalidRequestError",
    "JobConflictError",
    "JobCount",
    "JobQuery",
    "LeaseLostError",
    "Message",
    "MortarMQError",
    "NotFoundError",
    "OutcomeUnknownError",
    "Outgoing",
    "Postpone",
    "Publish",
    "Published",
    "RefusedError",
    "Reject",
    "Retry",
    "Routed",
    "StaleLeaseError",
    "UnavailableError",
    "UnreachableError",
    "Worker",
]
