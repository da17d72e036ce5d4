"""Applies the effect of each message once, in a SQLite database."""

import functools
import os
import sqlite3
from collections.abc import Callable
from contextlib import closing

from ._idempotent import BusinessKey, check_finished, record_of
from .message import Delivery

_CREATE = """
CREATE TABLE IF NOT EXISTS _mortarmq_handled (
    scope TEXT NOT NULL,
    key TEXT NOT NULL,
    handled_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
    PRIMARY KEY (scope, key)
) WITHOUT ROWID
"""
_RECORD = "INSERT INTO _mortarmq_handled (scope, key) VALUES (?, ?) ON CONFLICT DO NOTHING"
_BUSY_TIMEOUT = 30


def idempotent(
    database: str | os.PathLike[str] | Callable[[], sqlite3.Connection], *, key: BusinessKey, scope: str | None = None
) -> Callable[[Callable[[Delivery, sqlite3.Connection], object]], Callable[[Delivery], None]]:
    """Decorates a function of a message and a connection, so that it takes effect once per business key.

    The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. A message
    whose key is recorded is skipped. The function must not commit or roll back; it raises an exception to undo.

    Args:
        database: The file, or a function that opens a new connection to it.
        key: Returns the business key of a message, such as its payment id.
        scope: Handlers with the same scope share their keys. Defaults to `topic/group`.
    """
    connect = database if callable(database) else functools.partial(sqlite3.connect, database, timeout=_BUSY_TIMEOUT)

    def decorate(apply: Callable[[Delivery, sqlite3.Connection], object]) -> Callable[[Delivery], None]:
        def handler(message: Delivery) -> None:
            record = record_of(message, key, scope)
            # Closing a connection rolls its transaction back.
            with closing(connect()) as db:
                if not db.in_transaction:
                    db.execute("BEGIN IMMEDIATE")
                db.execute(_CREATE)
                if db.execute(_RECORD, record).rowcount:
                    db.set_authorizer(_deny_transactions)
                    check_finished(message, apply(message, db))
                    db.set_authorizer(None)
                    # Unlike `commit`, this fails if an error that the function caught has ended the transaction.
                    db.execute("COMMIT")

        return handler

    return decorate


def _deny_transactions(action: int, *_: str | None) -> int:
    """An early commit would record the key with only a part of the effect."""
    return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_OK
