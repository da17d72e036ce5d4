"""The requests of a job's steps. They outlast trouble at the broker or the store, until the job must stop."""

from collections.abc import Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any

from ..._dispatcher.clock import monotonic
from ..._dispatcher.protocol import LEASE_ENDS_AT, Write
from ..._operations import Operation, blocking, path
from ..._retry import TRANSIENT, Combinable, Request
from ...client import Client
from ...errors import StaleLeaseError
from .._storage import StoreError
from .broker_waits import BrokerWait
from .execution import Execution


def perform[T](
    execution: Execution, operation: Callable[[], Operation[T]], client: Client, *, outlasts_function: bool = False
) -> T:
    """Repeats the operation until it succeeds or the attempt is over, so that an outage costs no attempt.

    Args:
        outlasts_function: Whether the job's settlement must wait for it, for as long as the worker runs.
    """
    is_save = False

    def is_over() -> bool:
        return not execution.is_running() and (not outlasts_function or execution.host.closed.is_set())

    def send(request: Request) -> Any:
        nonlocal is_save
        is_save = request.query.get("settle") == "save"
        if is_save:
            request.combinable = Combinable("save", execution.message.topic)
        request.is_abandoned = lambda: execution.was_stopped or is_over()
        request.outlasts_proxy = request.may_be_too_large = True
        return client._send(request)

    def unstored() -> list[Write] | None:
        bodies = execution.steps.values.unsaved() if execution.steps else []
        if is_save and not bodies and (execution.is_running() or not outlasts_function):
            # Progress and output are saved in the background, while the job runs.
            return None
        return [(*_lease_request(execution, settle="save"), body) for body in bodies]

    with BrokerWait(execution, unstored):
        while True:
            try:
                return client._run(operation(), send)
            except TRANSIENT as error:
                execution.message.check_lease()
                if is_over():
                    raise
                work = "use its store" if isinstance(error, StoreError) else "complete a step"
                execution.log.warning("cannot %s, and will keep trying: %s", work, error.args[0])
                _pause(execution, min(client._nodes.timeout / 20, 1))


def use_store[T](execution: Execution, call: Callable[[], T], *, outlasts_function: bool = False) -> T:
    return perform(execution, lambda: blocking(call), execution.host.client, outlasts_function=outlasts_function)


def read_own(execution: Execution, packed: dict[str, Any]) -> bytes:
    """The JSON of a packed value, which must belong to the job's key."""
    storage = execution.host.storage
    return use_store(execution, lambda: storage.read(packed, storage.prefix_of(execution.message.key)))


def may_lack_lease(execution: Execution) -> bool:
    return bool(monotonic() >= execution.fields[LEASE_ENDS_AT])


def confirm_lease(execution: Execution) -> None:
    """Returns only while the job has its lease. A stalled dispatcher neither renews a lease nor reports its loss."""
    fields = execution.fields

    def renew() -> Operation[None]:
        sent_at = monotonic()
        lease_ms = max(fields["lease_ms"], 1000)
        yield Request("POST", *_lease_request(execution, extend="true", lease_ms=lease_ms))
        fields[LEASE_ENDS_AT] = sent_at + lease_ms / 1000

    try:
        while may_lack_lease(execution):
            perform(execution, renew, execution.host.client)
    except StaleLeaseError:
        execution.lose_lease()
    execution.message.check_lease()


def _lease_request(execution: Execution, **query: object) -> tuple[str, dict[str, object]]:
    job = execution.message
    return path(job.topic, "ack"), {"receipt_handle": job.receipt_handle, "group": job.group, **query}


def _pause(execution: Execution, seconds: float) -> None:
    """Ends early if the job must stop, so that its thread need not be interrupted."""
    never: Future[None] = Future()
    with execution.awaiting(never), suppress(TimeoutError, CancelledError):
        never.result(seconds)
