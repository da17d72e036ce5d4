"""Stores jobs as rows, and finds them by their ids, on the connections of the calling thread."""

import json
import secrets
import time
import zlib
from collections.abc import Sequence
from typing import Any, NamedTuple

from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.transaction import TransactionManagementError

from ..._database import outbox
from ..._retry import encode_json
from ...errors import InvalidRequestError, NotFoundError
from ...message import Outgoing, encode_batch
from ...tasks._definition import Definition
from ...tasks._registry import Registry
from .. import _transactions
from . import background, routes
from .models import SentJob, UnsentJob
from .sender import Sender, broker_ids
from .sender import remember as remember

_INSERT = f"INSERT INTO {_transactions.TABLE} (id, topic, backend, message, enqueued_ms) VALUES (%s, %s, %s, %s, %s)"
"""The ORM would take several times as long."""

inserts = 0
"""Changes whenever this process stores a job."""


class _Commit(NamedTuple):
    """The callback for the commit of some jobs."""

    alias: str
    ids: Sequence[str]

    def __call__(self) -> None:
        _send_soon(self.alias)


def new_id(alias: str) -> str:
    """A UUID of version 4, unlike the broker's ids. Its start says which database has the job."""
    digits = secrets.token_hex(13)
    return f"{_prefix(alias)}{digits[:4]}-{digits[4:8]}-4{digits[8:11]}-8{digits[11:14]}-{digits[14:]}"


def insert(
    connection: Any, registry: Registry, task: Definition, ids: Sequence[str], messages: Sequence[Outgoing]
) -> None:
    """Raises for a job that no broker would accept, while its transaction can still roll back."""
    global inserts
    routes.add(registry, task)
    now_ms = int(time.time() * 1000)
    rows = [
        (job_id, task.name, registry.backend, _encode(job_id, fields), now_ms)
        for job_id, fields in zip(ids, encode_batch(messages), strict=True)
    ]

    with connection.cursor() as cursor:
        if len(rows) == 1:
            cursor.execute(_INSERT, rows[0])
        else:
            cursor.executemany(_INSERT, rows)
    inserts += 1

    # The sender also polls, because Django skips this callback if an earlier one raises, or without `atomic`.
    background.expect_rows(connection.alias)
    if connection.in_atomic_block or connection.autocommit:
        connection.on_commit(_Commit(connection.alias, ids))


def database_with_unsent(registry: Registry, task: Definition) -> Any:
    """The connection to a database in which committed jobs of a task wait, or `None`."""
    if _transactions.is_testing():
        return None
    for alias in sorted({DEFAULT_DB_ALIAS, *_transactions.with_table}):
        connection = connections[alias]
        try:
            has_unsent = _transactions.has_table(connection) and _unsent(alias, registry, task).exists()
        except Error:
            # Outside a request, nothing else replaces a connection that the server has closed.
            connection.close()
            has_unsent = _transactions.has_table(connection) and _unsent(alias, registry, task).exists()
        if has_unsent:
            return connection
    return None


def database_of(job_id: str) -> str | None:
    """Returns `None` for an id that `new_id` has not returned."""
    if len(job_id) != 36 or job_id[14] != "4" or not job_id.replace("-", "").isalnum():
        return None
    return next((alias for alias in connections if job_id.startswith(_prefix(alias))), None)


def find(job_id: str) -> str | UnsentJob:
    """The broker's id of a job, or else its row.

    Raises:
        NotFoundError: There is no such job.
    """
    if not (alias := database_of(job_id)):
        return job_id
    if known := broker_ids.get(job_id):
        return known

    # A job moves from the first table to the second, so this order cannot miss it.
    if row := UnsentJob.objects.using(alias).filter(id=job_id).first():
        return row
    if sent := SentJob.objects.using(alias).filter(id=job_id).first():
        return sent.broker_id

    error = NotFoundError(f"the job {job_id} does not exist")
    error.code, error.remedy = "UNKNOWN_JOB", "Its transaction has not committed, or retention has removed it."
    raise error


def broker_id(job_id: str) -> str | None:
    """Returns `None` while a committed job waits for a sender.

    Raises:
        NotFoundError: There is no such job.
        InvalidRequestError: The broker has refused it.
        TransactionManagementError: It belongs to the caller's open transaction.
    """
    if isinstance(found := find(job_id), str):
        return found
    if found.error:
        raise InvalidRequestError(f"the broker has refused the job {job_id}: {found.error}")

    connection = connections[str(found._state.db)]
    if _is_uncommitted(connection, job_id):
        raise TransactionManagementError(f"the job {job_id} is sent after its transaction commits; use it then")
    _send_soon(connection.alias)
    return None


def send_for_test(*, includes_own_transaction: bool) -> None:
    """Sends the jobs that this thread can see. Those in the transaction of a test would never be sent otherwise."""
    for connection in _databases_of_test():
        if includes_own_transaction or not _transactions.is_in_own_transaction(connection):
            Sender(connection.alias).send_or_raise()


def unsent_payloads(registry: Registry, task: Definition) -> list[dict[str, Any]]:
    """For tests: the payloads of a task's jobs in the open transactions. It sends the others."""
    send_for_test(includes_own_transaction=False)
    rows = (row for it in _databases_of_test() for row in _unsent(it.alias, registry, task).order_by("position"))
    return [json.loads(row.message)["payload"] for row in rows]


def _databases_of_test() -> list[Any]:
    """In Django's test environment, a commit has sent its jobs, and the test may be barred from other databases."""
    used = (connections[alias] for alias in sorted(_transactions.with_table))
    return [it for it in used if it.in_atomic_block or not _transactions.is_testing()]


def _unsent(alias: str, registry: Registry, task: Definition) -> Any:
    return UnsentJob.objects.using(alias).filter(backend=registry.backend, topic=task.name, error=None)


def _send_soon(alias: str) -> None:
    if _transactions.is_testing() or _transactions.outer_depth(connections[alias]):
        Sender(alias).send_or_raise()
    else:
        background.wake(alias)


def _is_uncommitted(connection: Any, job_id: str) -> bool:
    if not _transactions.is_in_own_transaction(connection):
        return False
    if not connection.in_atomic_block:
        return True

    # Inside the transaction of a test, the outermost block of the code under test is a savepoint.
    depth = _transactions.outer_depth(connection)
    return any(
        isinstance(callback, _Commit) and job_id in callback.ids
        for savepoints, callback, *_ in connection.run_on_commit
        if not depth or connection.savepoint_ids[depth - 1] in savepoints
    )


def _prefix(alias: str) -> str:
    return f"{zlib.crc32(alias.encode()) & 0xFFFF:04x}"


def _encode(job_id: str, fields: dict[str, Any]) -> str:
    outbox.check_limits(fields, len(encode_json(fields["payload"]).encode()))
    if outbox.add_span_context:
        fields = outbox.add_span_context(fields)
    return json.dumps({"idempotency_key": job_id} | fields)
