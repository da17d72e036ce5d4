"""Applies the effect of a function once, on the connection of Django's ORM. Supports SQLite and PostgreSQL."""

import functools
import inspect
import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, cast
from uuid import UUID

from django.db import DEFAULT_DB_ALIAS, InterfaceError, NotSupportedError, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.signals import post_migrate

from .._database import check_finished, key_text
from .._database.decorator import first_result, scope_problem
from .._database.sql import find_transaction_control
from .._database.table import (
    ADD_COLUMNS_IN_POSTGRES,
    CREATE_IN_POSTGRES,
    CREATE_IN_SQLITE,
    MAKE_DURABLE_IN_POSTGRES,
    READ_OUTCOME,
    RECORD,
    STORE_OUTCOME,
    add_columns_in_sqlite,
)
from .._handlers.checks import DECLARE_TASK, MAY_SKIP, IdempotentCall, mark_outage
from .._signatures import signature_of
from .._test_brokers import is_test_running
from ..tasks import current_job
from ..tasks._definition import Definition
from ._digest import digest_of

_CREATE = {"sqlite": CREATE_IN_SQLITE, "postgresql": CREATE_IN_POSTGRES}
_WRITE = re.compile(r"\s*(?:INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)


def idempotent[**P, R](
    *, key: Callable[..., str | int | UUID], scope: str | None = None, using: str | None = None
) -> Callable[[Callable[P, R]], Callable[P, R | None]]:
    """Decorates a task or a handler, so that its writes through the ORM take effect once per business key.

    The function runs inside `transaction.atomic`, which also records the key in the table `_mortarmq_handled`. If the
    key is already there, the function is skipped. The call then returns the first result, or `None` if that has no JSON
    form. It raises `Reject` if its arguments differ. A model counts by its primary key, and a message or a task's
    context not at all. An argument that cannot be compared raises `TypeError`.

    Args:
        key: Gets the arguments of the function, and returns the business key, such as a payment id.
        scope: Is required. Functions with the same scope share their keys, so changing it forgets them.
        using: The alias of the database. Without it, that is `default`, and a write to another one raises.
    """

    def decorate(function: Callable[P, R]) -> Callable[P, R | None]:
        if inspect.iscoroutinefunction(function):
            raise TypeError("idempotent needs a plain function, because Django has no asynchronous transactions")
        signature = signature_of(function)
        if scope is None:
            raise TypeError(scope_problem(f"{function.__module__}.{function.__qualname__}"))
        outcomes = _Outcomes(function)

        @functools.wraps(function)
        def apply_once(*args: P.args, **kwargs: P.kwargs) -> R | None:
            # A task is called with keywords, and `key` may name its parameters differently.
            call = signature.bind(*args, **kwargs)
            digest = outcomes.digest(call)
            call.apply_defaults()
            record = (scope, key_text(key(*call.args, **call.kwargs)))

            connection = connections[using or DEFAULT_DB_ALIAS]
            with ExitStack() as stack:
                if not _begin(stack, connection, record):
                    return cast(R, outcomes.replay(connection, record, digest))
                if using is None:
                    _refuse_other_databases(stack, connection)
                with _confined_to_transaction(connection), IdempotentCall():
                    check_finished(current_job(), result := function(*args, **kwargs))
                _execute(connection, STORE_OUTCOME, (digest, outcomes.encode(result), *record))
                return result

        vars(apply_once).update({MAY_SKIP: True, DECLARE_TASK: outcomes.declare})
        return apply_once

    return decorate


class _Outcomes:
    """Converts the arguments and the result of a function. Those of Django's own tasks are plain JSON."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._name = function.__name__
        self._task: Definition | None = None

    def declare(self, task: Definition) -> None:
        self._task = task

    def digest(self, call: inspect.BoundArguments) -> str:
        return self._task.digest(call.arguments) if self._task else digest_of(self._name, call)

    def encode(self, result: object) -> str | None:
        """A result without a JSON form does not fail its job, so it must not undo the effect."""
        with suppress(TypeError, ValueError):
            return json.dumps(self._task.codec.encode_result(result) if self._task else result)
        return None

    def replay(self, connection: BaseDatabaseWrapper, record: tuple[str, str], digest: str) -> Any:
        with connection.cursor() as cursor:
            cursor.execute(READ_OUTCOME, record)
            text = first_result(self._name, record, digest, cursor.fetchone())
        result = None if text is None else json.loads(text)
        return self._task.codec.decode_result(result) if self._task else result


def _forget_keys_at_flush(using: str, **details: object) -> None:
    """A `TransactionTestCase` empties only the tables of models. Outside tests, other code sends this signal too."""
    if "plan" not in details and is_test_running():
        _execute(connections[using], "DROP TABLE IF EXISTS _mortarmq_handled")


post_migrate.connect(_forget_keys_at_flush)


def _begin(stack: ExitStack, connection: BaseDatabaseWrapper, record: tuple[str, str]) -> bool:
    """Begins a transaction that ends with `stack`, and records the key in it. Returns false if the key was there."""
    if connection.vendor not in _CREATE:
        raise NotSupportedError(f"idempotent supports SQLite and PostgreSQL, not {connection.display_name}")

    try:
        # SQLite waits for its write lock only if the first statement of the transaction writes.
        _execute(connection, _CREATE[connection.vendor])
        _add_columns(connection)
        if connection.vendor == "sqlite" and not connection.in_atomic_block:
            stack.enter_context(_fully_synchronous(connection))

        stack.enter_context(transaction.atomic(connection.alias))
        with connection.cursor() as cursor:
            cursor.execute(RECORD, record)
            return bool(cursor.rowcount)
    except (OperationalError, InterfaceError) as error:
        mark_outage(error)
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()
        raise


def _add_columns(connection: BaseDatabaseWrapper) -> None:
    if connection.vendor == "sqlite":
        add_columns_in_sqlite(connection.connection)
    else:
        _execute(connection, ADD_COLUMNS_IN_POSTGRES)


@contextmanager
def _fully_synchronous(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Makes a commit of SQLite survive a power loss, as the ack after it does."""
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA synchronous")
        (previous,) = cursor.fetchone()

    _execute(connection, "PRAGMA synchronous = EXTRA")
    try:
        yield
    finally:
        _execute(connection, f"PRAGMA synchronous = {previous}")


def _refuse_other_databases(stack: ExitStack, own: BaseDatabaseWrapper) -> None:
    """A router can send a write to another database, where it would commit without the key."""

    def check(execute: Callable[..., Any], sql: str, parameters: object, many: bool, context: dict[str, Any]) -> Any:
        if _WRITE.match(str(sql)):
            alias = context["connection"].alias
            raise transaction.TransactionManagementError(
                f"an idempotent function with its key in the database {own.alias!r} could repeat its write to "
                f"{alias!r}; pass `using={alias!r}`, or `using={own.alias!r}` to keep the keys and allow the repeat"
            )
        return execute(sql, parameters, many, context)

    for connection in connections.all():
        if connection is not own:
            stack.enter_context(connection.execute_wrapper(check))


@contextmanager
def _confined_to_transaction(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Fails unless all of the function's writes can commit with the key, so that the job is not acked."""

    def check(execute: Callable[..., Any], sql: str, *more: object) -> Any:
        # Django rejects its own calls for this, but not raw SQL.
        if statement := find_transaction_control(str(sql)):
            connection.needs_rollback = True
            raise transaction.TransactionManagementError(f"an idempotent function must not run {statement}")
        return execute(sql, *more)

    with connection.execute_wrapper(check):
        yield

    # `atomic` would roll back without an error.
    if connection.needs_rollback or (connection.vendor == "sqlite" and not connection.connection.in_transaction):
        raise transaction.TransactionManagementError("the transaction has failed; did the function catch an SQL error?")
    if connection.vendor == "postgresql":
        # This also fails if an error in raw SQL has aborted the transaction.
        _execute(connection, MAKE_DURABLE_IN_POSTGRES)


def _execute(connection: BaseDatabaseWrapper, sql: str, parameters: Sequence[str | None] | None = None) -> None:
    with connection.cursor() as cursor:
        cursor.execute(sql, parameters)
