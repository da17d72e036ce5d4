"""Applies the effect of each message once, in a PostgreSQL database. Needs the extra `mortarmq[postgres]`."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from psycopg import AsyncConnection, Connection, Rollback
from psycopg.pq import TransactionStatus
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from ._idempotent import BusinessKey, check_finished, record_of
from .message import Delivery

# `IF NOT EXISTS` alone fails in concurrent transactions, and for a role that may use the table but not create one.
_CREATE = """
DO $$ BEGIN
    IF to_regclass('_mortarmq_handled') IS NULL THEN
        PERFORM pg_advisory_xact_lock(hashtext('_mortarmq_handled'));
        CREATE TABLE IF NOT EXISTS _mortarmq_handled (
            scope text NOT NULL,
            key text NOT NULL,
            handled_at timestamptz NOT NULL DEFAULT now(),
            PRIMARY KEY (scope, key)
        );
    END IF;
END $$
"""
# If a concurrent transaction has inserted the key, this waits for its result.
_RECORD = "INSERT INTO _mortarmq_handled (scope, key) VALUES (%s, %s) ON CONFLICT DO NOTHING"


def idempotent(
    pool: ConnectionPool[Any], *, key: BusinessKey, scope: str | None = None
) -> Callable[[Callable[[Delivery, Connection[Any]], object]], Callable[[Delivery], None]]:
    """Decorates a function of a message and a connection, so that it takes effect once per business key.

    The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. A message
    whose key is recorded is skipped. The function must not commit or roll back; it raises an exception to undo.

    Args:
        pool: It should have as many connections as the worker's concurrency.
        key: Returns the business key of a message, such as its payment id.
        scope: Handlers with the same scope share their keys. Defaults to `topic/group`.
    """

    def decorate(apply: Callable[[Delivery, Connection[Any]], object]) -> Callable[[Delivery], None]:
        has_table = False

        def handler(message: Delivery) -> None:
            nonlocal has_table
            record = record_of(message, key, scope)
            if not has_table:
                with pool.connection() as db:
                    db.execute(_CREATE)
                has_table = True
            with pool.connection() as db, db.transaction():
                if db.execute(_RECORD, record).rowcount:
                    with _checked_transaction(db):
                        check_finished(message, apply(message, db))

        return handler

    return decorate


def async_idempotent(
    pool: AsyncConnectionPool[Any], *, key: BusinessKey, scope: str | None = None
) -> Callable[[Callable[[Delivery, AsyncConnection[Any]], Awaitable[object]]], Callable[[Delivery], Awaitable[None]]]:
    """As `idempotent`, for an `AsyncWorker`."""

    def decorate(
        apply: Callable[[Delivery, AsyncConnection[Any]], Awaitable[object]],
    ) -> Callable[[Delivery], Awaitable[None]]:
        has_table = False

        async def handler(message: Delivery) -> None:
            nonlocal has_table
            record = record_of(message, key, scope)
            if not has_table:
                async with pool.connection() as db:
                    await db.execute(_CREATE)
                has_table = True
            async with pool.connection() as db, db.transaction():
                if (await db.execute(_RECORD, record)).rowcount:
                    with _checked_transaction(db):
                        check_finished(message, await apply(message, db))

        return handler

    return decorate


@contextmanager
def _checked_transaction(db: Connection[Any] | AsyncConnection[Any]) -> Iterator[None]:
    """Fails where the transaction would be rolled back without an error, so that the message is not acked."""
    try:
        yield
    except Rollback as error:
        # `db.transaction()` suppresses this exception.
        raise RuntimeError("the handler raised psycopg.Rollback, so its message has not taken effect") from error
    # PostgreSQL turns the commit of a failed transaction into a rollback.
    if db.info.transaction_status != TransactionStatus.INTRANS:
        raise RuntimeError("the handler returned, but its transaction has failed or ended; did it catch an SQL error?")
