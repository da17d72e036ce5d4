"""Lets a job join a transaction of Django. It imports Django only in a program that has already set it up."""

import asyncio
import functools
import importlib
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from ..message import Outgoing
from ._definition import Definition
from ._registry import Registry
from ._topic import read_terms
from ._waiting import UnavailableTimeoutError

_OPTION = "`options(database={!r})`"
_WAIT = 10.0
_WAIT_MIN = 1.0
"""Even a timeout of 0 gives a sender its usual time."""
_ROUNDS_MAX = 1000


def store(
    registry: Registry, task: Definition, options: Mapping[str, Any], messages: Callable[[], Sequence[Outgoing]]
) -> list[str]:
    """Returns the ids of the jobs, or none if they do not belong in a database."""
    database = options.get("database")
    if not _is_set_up():
        if database is not None:
            raise TypeError(f"{task.name}: the option database needs Django")
        return []

    from ..django import _transactions

    connection = _transactions.choose(database, _OPTION)
    if not _is_installed():
        return []

    if task.is_remote:
        # A transaction must not wait for the broker, so the sender's thread keeps known terms up to date.
        registry.client._run(read_terms(task, options, refreshes=connection is None))

    # Outside a transaction, a job must not overtake the committed ones of its key.
    if connection is None and task.holds_key:
        if asyncio._get_running_loop():
            return _call_off_loop(store, registry, task, options, messages)
        connection = rows().database_with_unsent(registry, task)
    if connection is None:
        return []

    outgoing = messages()
    ids = [rows().new_id(connection.alias) for _ in outgoing]
    rows().insert(connection, registry, task, ids, outgoing)
    return ids


def check_no_transaction(task: str, remedy: str) -> None:
    """Precedes a request that a rollback would not undo."""
    if _is_set_up():
        from ..django import _transactions

        if _transactions.is_any_open():
            raise RuntimeError(f"{task}: a transaction of Django is open, whose rollback would not undo this; {remedy}")


def refuse_hidden_transaction() -> None:
    """Comes before a coroutine leaves its thread to store a job."""
    if _is_installed():
        from ..django import _transactions

        _transactions.refuse_hidden(is_blocking=False)


async def call[T](function: Callable[..., T], *arguments: object) -> T:
    """Calls a function on the thread that has the caller's transactions, as Django's async methods do."""
    if not _is_set_up():
        return function(*arguments)

    from asgiref.sync import SyncToAsync, sync_to_async

    # If a blocking view has called `asyncio.run`, that thread is this one, and could never take the call.
    is_on_that_thread = getattr(SyncToAsync.threadlocal, "main_event_loop", None) is not None
    return await sync_to_async(function, thread_sensitive=not is_on_that_thread)(*arguments)


def is_row_id(job_id: str) -> bool:
    return _is_installed() and rows().database_of(job_id) is not None


def resolve(job_id: str, timeout: float | None = None) -> str:
    """Returns the broker's id of a job. It waits until a committed job has been sent."""
    pauses = _pauses(job_id, timeout)
    while not (found := rows().broker_id(job_id)):
        time.sleep(next(pauses))
    return str(found)


async def aresolve(job_id: str, timeout: float | None = None) -> str:
    pauses = _pauses(job_id, timeout)
    while not (found := await call(rows().broker_id, job_id)):
        await asyncio.sleep(next(pauses))
    return str(found)


def start_senders() -> None:
    """Makes a worker send the jobs that other processes have left in their databases."""
    if _is_installed():
        rows().background.start_all()


def unsent_arguments(registry: Registry, task: Definition) -> list[dict[str, Any]]:
    payloads: Sequence[Mapping[str, object]] = rows().unsent_payloads(registry, task) if _is_installed() else []
    return [task.codec.decode_arguments(task.storage.unpack(payload)) for payload in payloads]


def drain(run: Callable[[], int]) -> int:
    """Repeats a drain while its jobs store others as rows, and returns the number of attempts."""
    return sum(run() for _ in _rounds())


async def adrain(run: Callable[[], Awaitable[int]]) -> int:
    attempts, rounds = 0, _rounds()
    while await call(next, rounds, False):
        attempts += await run()
    return attempts


def _call_off_loop[T](function: Callable[..., T], *arguments: object) -> T:
    """Blocks while another thread calls a function, because Django bars its connections from an event loop."""
    from django.db import connections

    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(copy_context().run, function, *arguments)
        thread.submit(connections.close_all)
    return result.result()


def _rounds() -> Iterator[bool]:
    if not _is_installed():
        yield True
        return

    for _ in range(_ROUNDS_MAX):
        inserts = rows().inserts
        rows().send_for_test(includes_own_transaction=True)
        yield True
        if rows().inserts == inserts:
            return
    raise RuntimeError(f"jobs still enqueue others after {_ROUNDS_MAX} rounds; do they repeat forever?")


def _pauses(job_id: str, timeout: float | None) -> Iterator[float]:
    limit = _WAIT if timeout is None else max(timeout, _WAIT_MIN)
    started_at = time.monotonic()
    while (waited := time.monotonic() - started_at) < limit:
        yield min(0.005 + waited / 4, 0.5)
    raise UnavailableTimeoutError(f"the job {job_id} still waits in the database for the broker")


def _is_set_up() -> bool:
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    return apps is not None and bool(apps.models_ready)


def _is_installed() -> bool:
    return _is_set_up() and "mortarmq" in sys.modules["django.apps"].apps.app_configs


@functools.cache
def rows() -> Any:
    """The module, whose models can be imported only with the entry in `INSTALLED_APPS`."""
    return importlib.import_module("..django._outbox.rows", __package__)
