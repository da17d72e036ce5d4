"""Publishes from a PostgreSQL transaction, and applies each message once. Needs the extra `mortarmq[postgres]`."""

import asyncio
import functools
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary

from psycopg import AsyncConnection, Connection, Error, ProgrammingError, Rollback, sql
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool, NullConnectionPool, PoolTimeout, TooManyRequests

from ._database import check_finished
from ._database.decorator import AsyncDecorator, BusinessKey, Decorator, IdempotentFunction, check_key
from ._database.outbox import DEFAULT_TABLE, async_insert, encode_row, insert
from ._database.sql import find_transaction_control
from ._database.table import (
    ADD_COLUMNS_IN_POSTGRES,
    CREATE_IN_POSTGRES,
    MAKE_DURABLE_IN_POSTGRES,
    READ_OUTCOME,
    RECORD,
    STORE_OUTCOME,
)
from ._durations import Duration
from ._handlers.checks import IdempotentCall, SetupError, mark_outage

# A commit evaluates this cursor and fails, and a rollback removes it. That covers what bypasses `_CheckedCursor`.
_GUARD = "DECLARE _mortarmq_guard CURSOR WITH HOLD FOR SELECT concat('an idempotent function must not commit')::int"
_FINISH = f"CLOSE _mortarmq_guard; {MAKE_DURABLE_IN_POSTGRES}"

type _AnyConnection = Connection[Any] | AsyncConnection[Any]
type _AnyPool = ConnectionPool[Any] | AsyncConnectionPool[Any]
_rejections: WeakKeyDictionary[_AnyConnection, list[ProgrammingError]] = WeakKeyDictionary()
"""The connections that a function is using, with the errors of its rejected statements."""


def enqueue(
    connection: object,
    topic: str,
    value: object,
    *,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    priority: int | None = None,
    delay: Duration | None = None,
    table: str = DEFAULT_TABLE,
) -> str:
    """Inserts a message into the outbox table, and returns its `message_id`. It never commits.

    `mortarmq outbox relay` publishes the message if the transaction commits. The options are those of `Client.publish`.

    Args:
        connection: Holds the transaction: a connection of psycopg or Django, or a session or connection of SQLAlchemy.
        table: As the relay's `--table`.

    Raises:
        TypeError: The connection is a pool or an engine.
        RuntimeError: The connection is outside a transaction.
    """
    row = encode_row(topic, value, key=key, headers=headers, priority=priority, delay=delay, table=table)
    return insert(connection, row)


async def async_enqueue(
    connection: object,
    topic: str,
    value: object,
    *,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    priority: int | None = None,
    delay: Duration | None = None,
    table: str = DEFAULT_TABLE,
) -> str:
    """As `enqueue`, for the asyncio classes of psycopg and SQLAlchemy."""
    row = encode_row(topic, value, key=key, headers=headers, priority=priority, delay=delay, table=table)
    return await async_insert(connection, row)


def idempotent(pool: ConnectionPool[Any], *, key: BusinessKey, scope: str | None = None) -> Decorator[Connection[Any]]:
    """Decorates a handler or a task, so that it takes effect once per business key.

    A handler takes a message and a connection. A task, below `@app.task`, takes its arguments and a connection named
    `db`. A type checker accepts the task's arguments as keywords only if `db` comes first.

    The key is recorded in the table `_mortarmq_handled`, in the same transaction as the function's writes. If it is
    already there, the function is skipped. A task then has the result of the first call, or is rejected if its
    arguments differ. The function must not commit or roll back; it raises an exception to undo.

    Args:
        pool: It should have as many connections as the worker's concurrency. Open it after any `fork`.
        key: Gets the message or the task's arguments, and returns the business key, such as a payment id.
        scope: Is required. Functions with the same scope share their keys, so changing it forgets them.
    """
    check_key(key)
    if isinstance(pool, str | Connection | AsyncConnection | AsyncConnectionPool):
        raise TypeError(f"idempotent needs a ConnectionPool, not {type(pool).__name__}")

    def decorate(apply: Callable[..., object], /) -> Any:
        function = IdempotentFunction(apply, key, scope)
        if inspect.iscoroutinefunction(apply):
            raise TypeError("idempotent needs a plain function; for asyncio, use async_idempotent")

        has_table = False

        def handler(*args: object, **kwargs: object) -> object:
            nonlocal has_table
            call = function.bind(args, kwargs)

            for checkout in _checkouts(pool):
                with checkout:
                    with pool.connection() as db:
                        checkout.db = db
                        if not has_table:
                            db.execute(CREATE_IN_POSTGRES)
                            if call.task:
                                db.execute(ADD_COLUMNS_IN_POSTGRES)
                            db.commit()
                            has_table = True

                        with db.transaction():
                            if not db.execute(RECORD, call.record).rowcount:
                                if not call.task:
                                    return None
                                found = db.cursor(row_factory=tuple_row).execute(READ_OUTCOME, call.record)
                                return call.replay(found.fetchone())
                            db.execute(_GUARD)
                            checkout.has_started = True
                            with _confined_to_transaction(db), IdempotentCall():
                                check_finished(call.message, result := call.apply(db))
                            if call.task:
                                db.execute(STORE_OUTCOME, call.outcome(result))
                            db.execute(_FINISH, prepare=False)
                    return result if call.task else None
            raise AssertionError("the last checkout suppresses no error")

        return function.describe(handler)

    return decorate


def async_idempotent(
    pool: AsyncConnectionPool[Any], *, key: BusinessKey, scope: str | None = None
) -> AsyncDecorator[AsyncConnection[Any]]:
    """As `idempotent`, for an `AsyncWorker` or an `async` task."""
    check_key(key)
    if isinstance(pool, str | Connection | AsyncConnection | ConnectionPool):
        raise TypeError(f"async_idempotent needs an AsyncConnectionPool, not {type(pool).__name__}")

    def decorate(apply: Callable[..., Awaitable[object]], /) -> Any:
        function = IdempotentFunction(apply, key, scope)
        has_table = False

        async def handler(*args: object, **kwargs: object) -> object:
            nonlocal has_table
            call = function.bind(args, kwargs)

            for checkout in _checkouts(pool):
                with checkout:
                    async with pool.connection() as db:
                        checkout.db = db
                        if not has_table:
                            await db.execute(CREATE_IN_POSTGRES)
                            if call.task:
                                await db.execute(ADD_COLUMNS_IN_POSTGRES)
                            await db.commit()
                            has_table = True

                        async with db.transaction():
                            if not (await db.execute(RECORD, call.record)).rowcount:
                                if not call.task:
                                    return None
                                found = await db.cursor(row_factory=tuple_row).execute(READ_OUTCOME, call.record)
                                return call.replay(await found.fetchone())
                            await db.execute(_GUARD)
                            checkout.has_started = True
                            with _confined_to_transaction(db), IdempotentCall():
                                check_finished(call.message, result := await call.apply(db))
                            if call.task:
                                await db.execute(STORE_OUTCOME, call.outcome(result))
                            await db.execute(_FINISH, prepare=False)
                    return result if call.task else None
            raise AssertionError("the last checkout suppresses no error")

        return function.describe(handler)

    return decorate


@dataclass
class _Checkout:
    """One use of a pooled connection. Unless it is the last, it suppresses the error of a connection that was dead."""

    is_last: bool
    db: _AnyConnection | None = None
    has_started: bool = False
    """Whether the function has started. It may have had other effects then, so a failure counts as an attempt."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if self.has_started or not isinstance(error, Error):
            return False

        is_dead = self.db is not None and self.db.closed
        if is_dead or isinstance(error, PoolTimeout | TooManyRequests):
            mark_outage(error)
        return is_dead and not self.is_last


def _checkouts(pool: _AnyPool) -> Iterator[_Checkout]:
    """Enough to pass every connection that a restart of the server has ended."""
    if _is_inherited(pool):
        raise SetupError("the pool was opened in another process or event loop; open it where it is used")

    # A wrapper of a pool may have only `connection`.
    for remaining in range(getattr(pool, "max_size", 1), -1, -1):
        yield _Checkout(is_last=remaining == 0)


def _is_inherited(pool: _AnyPool) -> bool:
    """A pool does not record its process, but its threads or tasks do not run in a child."""
    workers = getattr(pool, "_workers", None)
    if not workers or isinstance(pool, NullConnectionPool):
        return False
    if isinstance(workers[0], threading.Thread):
        return not any(thread.is_alive() for thread in workers)
    return workers[0].get_loop() is not asyncio.get_running_loop()


class _CheckedCursor:
    """A mixin for a blocking or asyncio cursor, which rejects statements that begin or end a transaction."""

    connection: _AnyConnection

    def execute(self, query: Any, *args: Any, **kwargs: Any) -> Any:
        if isinstance(query, bytes):
            text = query.decode(self.connection.info.encoding, "replace")
        elif isinstance(query, sql.Composable):
            text = query.as_string(self.connection)
        else:
            # A template string has its text in `strings`.
            text = " ".join(getattr(query, "strings", [query]))

        if statement := find_transaction_control(text):
            error = ProgrammingError(f"an idempotent function must not run {statement}; it is already in a transaction")
            _rejections.get(self.connection, []).append(error)
            raise error

        return super().execute(query, *args, **kwargs)  # type: ignore[misc]


@functools.cache
def _checked(cursor_class: Any) -> Any:
    if not isinstance(cursor_class, type):
        return cursor_class
    return type(cursor_class.__name__, (_CheckedCursor, cursor_class), {})


@contextmanager
def _confined_to_transaction(db: _AnyConnection) -> Iterator[None]:
    """Fails unless all of the function's writes can commit with the key, so that the message is not acked."""
    cursor_class: Any = db.cursor_factory
    db.cursor_factory = _checked(cursor_class)
    _rejections[db] = []

    try:
        yield
    except Rollback as error:
        # `db.transaction()` suppresses this exception.
        raise RuntimeError("the handler raised psycopg.Rollback, so its message has not taken effect") from error
    finally:
        db.cursor_factory = cursor_class
        rejections = _rejections.pop(db)

    # The function has caught the error, and may take its writes for undone.
    if rejections:
        raise rejections[0]

    # PostgreSQL turns the commit of a failed transaction into a rollback.
    if db.info.transaction_status != TransactionStatus.INTRANS:
        raise RuntimeError("the handler returned, but its transaction has failed or ended; did it catch an SQL error?")
