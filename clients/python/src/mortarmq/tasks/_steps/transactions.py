"""Finds the open database transactions that a worker can see. A rollback undoes no save and no enqueue."""

import sys
from collections.abc import Collection
from contextvars import ContextVar
from typing import Any

from ...errors import Reject
from .lazy_begin import current_call, is_a, may_begin_transaction, unpack

_provided: ContextVar[tuple[object, ...]] = ContextVar("mortarmq_provided", default=())
_job_provided: ContextVar[tuple[object, ...]] = ContextVar("mortarmq_job_provided", default=())
"""As `_provided`, but a direct call leaves it alone, because its enqueues are as real as those of its caller."""
_outer_depths: ContextVar[dict[Any, int] | None] = ContextVar("mortarmq_outer_depths", default=None)
"""For each connection of Django, the `atomic` blocks that surround the attempt, such as those of a `TestCase`."""
job_depths: ContextVar[dict[Any, int] | None] = ContextVar("mortarmq_job_depths", default=None)
"""The same, but a direct call leaves it alone, because a job that the call enqueues joins its caller's transaction."""


class Watch:
    """Surrounds middleware and its function. `add` takes the values that the middleware provides."""

    def __init__(self, *, is_attempt: bool, is_direct: bool = False) -> None:
        self._is_attempt = is_attempt
        self._is_direct = is_direct

    def __enter__(self) -> Watch:
        self._outer = (_provided.get(), _outer_depths.get(), job_depths.get(), _job_provided.get(), current_call.get())
        if self._is_attempt:
            _provided.set(())
            _outer_depths.set({it: len(it.atomic_blocks) for it in _django_connections()})
            if not self._is_direct:
                job_depths.set(_outer_depths.get())
                _job_provided.set(())
                current_call.set(None)
        return self

    def __exit__(self, *exception: object) -> None:
        _provided.set(self._outer[0])
        _outer_depths.set(self._outer[1])
        job_depths.set(self._outer[2])
        _job_provided.set(self._outer[3])
        current_call.set(self._outer[4])

    def add(self, values: Collection[object]) -> None:
        for variable in (_provided, _job_provided):
            variable.set((*variable.get(), *unpack(values)))


def check_enqueue(task: str, remedy: str) -> None:
    """Raises if a job that is sent now would outlast a rollback by the running job's middleware."""
    if any(map(_is_in_transaction, _job_provided.get())):
        problem = "has a transaction open"
    elif may_begin_transaction():
        problem = "provides a connection that begins a transaction at its first statement"
    else:
        return
    effect = "the new job would run even after its rollback"
    raise RuntimeError(f"{task}: this job's middleware {problem}, and {effect}; {remedy}")


def check_no_transaction(step: str) -> None:
    outer = _outer_depths.get() or {}
    is_in_atomic = any(len(it.atomic_blocks) > outer.get(it, 0) for it in _django_connections())
    if is_in_atomic or any(map(_is_in_transaction, _provided.get())):
        problem = f"the step {step!r} is inside a transaction, whose rollback would not undo its save"
        raise Reject(f"{problem}; open the transaction inside the step's function")


def _django_connections() -> list[Any]:
    if (db := sys.modules.get("django.db")) is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(db.connections.all(initialized_only=True))


def _is_in_transaction(value: Any) -> bool:
    """Knows the connections, sessions, cursors and transactions of SQLAlchemy, psycopg and sqlite3."""
    if is_a(value, "sqlalchemy", "scoped_session", "async_scoped_session"):
        return bool(value.registry.has() and value().in_transaction())
    if is_a(value, "sqlalchemy", "Session", "AsyncSession", "Connection", "AsyncConnection"):
        return bool(value.in_transaction())
    if is_a(value, "sqlalchemy", "Transaction", "AsyncTransaction", "SessionTransaction", "AsyncSessionTransaction"):
        return bool(value.is_active)

    libraries = {kind.__module__.partition(".")[0] for kind in type(value).__mro__}
    if "sqlite3" in libraries:
        return bool(getattr(getattr(value, "connection", value), "in_transaction", False))
    if "psycopg" in libraries:
        info = getattr(getattr(value, "connection", value), "info", None)
        return info is not None and info.transaction_status.name in ("INTRANS", "INERROR")
    return False
