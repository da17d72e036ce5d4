"""Chooses the transaction that a job joins. It works without the entry in `INSTALLED_APPS`, so that it can name it."""

import asyncio
import sys
import threading
from typing import Any
from weakref import WeakSet

from asgiref.sync import AsyncToSync
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from ..tasks._steps.transactions import job_depths

INSTALL = 'add "mortarmq.django" to INSTALLED_APPS, and run `python manage.py migrate`'
TABLE = "mortarmq_unsent_job"
_HIDDEN = "this job cannot join the transaction around its coroutine, and would run even after a rollback"

with_table: set[str] = set()
"""The aliases of the databases in which this process has seen the table."""
opened: WeakSet[Any] = WeakSet()
"""The connections of all threads."""


def choose(database: str | None, option: str) -> Any:
    """Returns the connection whose transaction gets the job, or `None` if there is no transaction.

    Args:
        database: Decides between several transactions.
        option: The line that sets `database`, with `{!r}` for an alias.
    """
    if database is not None and database not in connections:
        raise ImproperlyConfigured(f"{option.format(database)} names no entry of DATABASES")

    in_transaction = [it for it in connections.all(initialized_only=True) if is_in_transaction(it)]
    own = [it for it in in_transaction if is_in_own_transaction(it)]
    if len(own) > 1:
        own = [it for it in own if it.alias == database] or own
    if len(own) > 1:
        problem = f"transactions are open on the databases {' and '.join(it.alias for it in own)}"
        raise TransactionManagementError(f"{problem}; name the job's, as in {option.format(own[0].alias)}")
    if own:
        _require_table(own[0])
        return own[0]
    if asyncio._get_running_loop():
        refuse_hidden(is_blocking=True)

    # A test's rollback must drop its jobs. A job that `drain` runs in that transaction behaves as under a worker.
    if job_depths.get() is None:
        return next((it for it in in_transaction if it.alias == DEFAULT_DB_ALIAS and has_table(it)), None)
    return None


def refuse_hidden(*, is_blocking: bool) -> None:
    """Django gives a coroutine connections of its own, which hide a transaction that surrounds its event loop."""
    if _has_transaction(threading.get_ident()):
        raise TransactionManagementError(f"{_HIDDEN}; run the coroutine with `async_to_sync`, not with `asyncio.run`")

    # `aenqueue` goes to the thread that waits in `async_to_sync`. A task that outlives that call keeps its executor.
    caller = getattr(AsyncToSync.executors, "current", None)
    if is_blocking and caller and not caller._broken and _has_transaction(caller._work_thread.ident):
        raise TransactionManagementError(f"{_HIDDEN}; write `await task.aenqueue(...)`")


def is_any_open() -> bool:
    return any(map(is_in_own_transaction, connections.all(initialized_only=True)))


def is_in_transaction(connection: Any) -> bool:
    return bool(connection.in_atomic_block or (connection.connection is not None and not connection.autocommit))


def is_in_own_transaction(connection: Any) -> bool:
    """The transaction of a `TestCase` does not count, nor one that surrounds `drain`."""
    if not connection.in_atomic_block:
        return is_in_transaction(connection)
    return len(connection.atomic_blocks) > outer_depth(connection)


def outer_depth(connection: Any) -> int:
    """The number of `atomic` blocks that belong to a test."""
    of_test = sum(block._from_testcase for block in connection.atomic_blocks)
    return max((job_depths.get() or {}).get(connection, 0), of_test)


def is_installed() -> bool:
    return "mortarmq" in apps.app_configs


def has_table(connection: Any) -> bool:
    if not is_installed():
        return False

    if connection.alias not in with_table:
        with connection.cursor() as cursor:
            # The log of queries omits this one, or `assertNumQueries` would depend on the order of the tests.
            if TABLE in connection.introspection.table_names(connection.make_cursor(cursor.cursor)):
                with_table.add(connection.alias)
    return connection.alias in with_table


def is_testing() -> bool:
    """Whether a test runner has set up Django's test environment, whose databases do not suit background threads."""
    return (utils := sys.modules.get("django.test.utils")) is not None and hasattr(utils._TestState, "saved_data")


def _has_transaction(thread_id: int) -> bool:
    return any(it._thread_ident == thread_id and is_in_own_transaction(it) for it in opened)


def _require_table(connection: Any) -> None:
    if not has_table(connection):
        problem = f"a job in a transaction needs the table {TABLE} in the database {connection.alias!r}"
        migrate = f"run `python manage.py migrate mortarmq --database {connection.alias}`"
        raise ImproperlyConfigured(f"{problem}; {migrate if is_installed() else INSTALL}")
