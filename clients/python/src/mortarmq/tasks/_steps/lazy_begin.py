"""Finds the provided connections that begin a transaction only at their first statement.

An enqueue before that statement would outlast the rollback, although no transaction is open yet. An enqueue after the
function's own commit is correct, but only SQLAlchemy reports a commit.
"""

import functools
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

current_call: ContextVar[Call | None] = ContextVar("mortarmq_call", default=None)


class Call:
    """Surrounds the function of a task or a step, but not its middleware, which may enqueue after its commit.

    A commit counts only for the call that it is in, because a resume skips the commits of saved steps.
    """

    def __init__(self, provided: Iterable[object]) -> None:
        self._outer = current_call.get()
        self.lazy: list[object] = [*(self._outer.lazy if self._outer else ()), *filter(_watch, unpack(provided))]
        self.ended: WeakSet[object] = WeakSet()
        """The sessions and connections of SQLAlchemy whose transaction this call has ended."""

    def __enter__(self) -> None:
        current_call.set(self)

    def __exit__(self, *exception: object) -> None:
        current_call.set(self._outer)


def may_begin_transaction() -> bool:
    """Whether the running function has a lazy connection on which it is not known to have ended a transaction."""
    call = current_call.get()
    if call is None:
        return False
    return any(getattr(it, "autobegin", True) and it not in call.ended for it in map(_source_of, call.lazy))


def unpack(provided: Iterable[object]) -> list[object]:
    """A middleware yields once, so it provides several values as a tuple."""
    return [item for value in provided for item in (value if isinstance(value, tuple) else (value,))]


def is_a(value: object, library: str, *names: str) -> bool:
    """As `isinstance`, without importing the library."""
    return any(it.__name__ in names and it.__module__.partition(".")[0] == library for it in type(value).__mro__)


def _watch(value: Any) -> bool:
    """Returns whether a value is a lazy connection, and if it can, listens for the ends of its transactions."""
    if is_a(value, "sqlalchemy", "Session", "AsyncSession", "scoped_session", "async_scoped_session"):
        _listen_to_sessions()
        return True
    if is_a(value, "sqlalchemy", "Connection", "AsyncConnection"):
        from sqlalchemy import event

        for name in ("commit", "rollback"):
            event.listen(_source_of(value), name, _note_end)
        return True

    # A connection whose transaction is open already can become idle only by ending it.
    if is_a(value, "sqlite3", "Connection", "Cursor"):
        import sqlite3

        db = getattr(value, "connection", value)
        # Only the connection's own thread may read `autocommit`.
        with suppress(sqlite3.ProgrammingError):
            if db.autocommit is True:
                return False
        return db.isolation_level is not None and not db.in_transaction
    if is_a(value, "psycopg", "BaseConnection", "BaseCursor"):
        db = value.connection
        return not db.autocommit and db.info.transaction_status.name == "IDLE"
    return False


def _source_of(value: Any) -> object:
    """The object that SQLAlchemy's events name."""
    if is_a(value, "sqlalchemy", "scoped_session", "async_scoped_session"):
        value = value()
    return getattr(value, "sync_session", None) or getattr(value, "sync_connection", value)


@functools.cache
def _listen_to_sessions() -> None:
    """Listens to the class, because a scoped session creates its instance at its first use."""
    from sqlalchemy import event, orm

    event.listen(orm.Session, "after_transaction_end", _note_end)


def _note_end(source: object, *_: object) -> None:
    if call := current_call.get():
        call.ended.add(source)
