"""Applies the effect of each message once, in a SQLite database."""

import functools
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from ._database import check_finished
from ._database.decorator import BusinessKey, Decorator, IdempotentFunction, check_key
from ._database.table import CREATE_IN_SQLITE, READ_OUTCOME, RECORD, STORE_OUTCOME, add_columns_in_sqlite
from ._handlers.checks import IdempotentCall, mark_outage

_RECORD, _READ_OUTCOME, _STORE_OUTCOME = (it.replace("%s", "?") for it in (RECORD, READ_OUTCOME, STORE_OUTCOME))
_BUSY_TIMEOUT = 30
_NO_COMMIT = "an idempotent handler must not commit or roll back, which `with db:` and `executescript` also do"
_ENDED = "the transaction has ended; did the handler catch an SQL error?"


def idempotent(
    database: str | os.PathLike[str] | Callable[[], sqlite3.Connection], *, key: BusinessKey, scope: str | None = None
) -> Decorator[sqlite3.Connection]:
    """Decorates a handler or a task, so that it takes effect once per business key.

    A handler takes a message and a connection. A task, below `@app.task`, takes its arguments and a connection named
    `db`. A type checker accepts the task's arguments as keywords only if `db` comes first.

    The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. If it is
    already there, the function is skipped. A task then has the result of the first call, or is rejected if its
    arguments differ. The function must not commit or roll back; it raises an exception to undo.

    Args:
        database: The file, or a function that opens a new connection to it. Its authorizer, trace callback and
            `synchronous` setting are replaced.
        key: Gets the message or the task's arguments, and returns the business key, such as a payment id.
        scope: Is required. Functions with the same scope share their keys, so changing it forgets them.
    """
    check_key(key)
    if isinstance(database, sqlite3.Connection):
        raise TypeError("database must be a file or a function that opens a connection, not a Connection")
    if database in ("", ":memory:"):
        raise ValueError(f"the database {database!r} forgets each effect and key at once; pass a file, also in a test")

    connect = database if callable(database) else functools.partial(sqlite3.connect, database, timeout=_BUSY_TIMEOUT)

    def decorate(apply: Callable[..., object], /) -> Any:
        function = IdempotentFunction(apply, key, scope)

        def handler(*args: object, **kwargs: object) -> object:
            call = function.bind(args, kwargs)
            # Closing a connection rolls its transaction back.
            with closing(connect()) as db:
                _begin(db)
                db.execute(CREATE_IN_SQLITE)
                if call.task:
                    add_columns_in_sqlite(db)
                if not db.execute(_RECORD, call.record).rowcount:
                    return call.replay(_read_outcome(db, call.record)) if call.task else None

                with _confined_to_transaction(db), IdempotentCall():
                    check_finished(call.message, result := call.apply(db))
                # Outside the transaction, the statement would begin another, whose commit succeeds.
                if call.task and db.in_transaction:
                    db.execute(_STORE_OUTCOME, call.outcome(result))
                # Unlike `commit`, this fails if an error that the function caught has ended the transaction.
                db.execute("COMMIT")
            return result if call.task else None

        return function.describe(handler)

    return decorate


def _read_outcome(db: sqlite3.Connection, record: tuple[str, str]) -> Any:
    # The connection may have the application's factories, and is closed next.
    db.row_factory, db.text_factory = None, str
    return db.execute(_READ_OUTCOME, record).fetchone()


def _begin(db: sqlite3.Connection) -> None:
    """Begins a transaction whose commit survives a power loss, as the ack after it does."""
    cursor = db.cursor()
    cursor.row_factory = None

    try:
        # With `autocommit=False`, a new connection is in a transaction, where `synchronous` cannot change.
        if db.in_transaction:
            db.execute("COMMIT")

        # `FULL` does not sync the removal of a rollback journal.
        for _, name, _ in cursor.execute("PRAGMA database_list").fetchall():
            quoted = os.fsdecode(name).replace('"', '""')
            db.execute(f'PRAGMA "{quoted}".synchronous = EXTRA')

        db.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorname.startswith("SQLITE_BUSY"):
            mark_outage(error)
        raise


@contextmanager
def _confined_to_transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Denies an early commit, which would record the key with only a part of the effect.

    Also denies every statement after an error has rolled the transaction back, because it would commit without the key.
    """
    has_denied_control = False

    def authorize(action: int, *_: str | None) -> int:
        nonlocal has_denied_control
        has_denied_control |= db.in_transaction and action == sqlite3.SQLITE_TRANSACTION
        return sqlite3.SQLITE_OK if db.in_transaction and action != sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_DENY

    db.set_authorizer(authorize)
    # A cached statement is not authorized again, but it is traced before it runs.
    db.set_trace_callback(lambda _: None if db.in_transaction else db.interrupt())
    try:
        yield
    except sqlite3.DatabaseError as error:
        if getattr(error, "sqlite_errorcode", None) in (sqlite3.SQLITE_AUTH, sqlite3.SQLITE_INTERRUPT):
            error.args = (f"{error}: {_NO_COMMIT if db.in_transaction else _ENDED}",)
        raise
    finally:
        # With `autocommit=False`, closing the connection runs a rollback, which must not be denied.
        db.set_authorizer(None)
        db.set_trace_callback(None)

    # The function has caught the error, and may take its writes for undone.
    if has_denied_control:
        raise sqlite3.DatabaseError(_NO_COMMIT)
