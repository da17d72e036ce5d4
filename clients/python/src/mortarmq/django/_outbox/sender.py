"""Moves the rows of one database to their brokers.

Senders take no locks, so several may publish one row, and its idempotency key stores it once. Each publishes the oldest
rows of a topic, in their order. A row that it does not see is therefore stored already, or has not committed.

An outage can outlast an idempotency key, but the broker remembers a producer for a day. A publish that gets no response
therefore leaves its producer id and sequence in its rows, and every sender repeats it with those.
"""

import itertools
import json
import math
import secrets
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from django.db import connections, transaction

from ... import _operations as operations
from ..._operations import Operation
from ..._retry import Request
from ...errors import ConflictError, InvalidRequestError, OutcomeUnknownError, RefusedError, UnavailableError
from ...message import Published, log
from ...tasks._remote import Remote
from ...tasks._status import read_jobs
from ...tasks._storage import is_reference
from ...tasks._topic import check_no_schema, prepare_for_jobs, refresh_terms, store
from .. import _transactions
from . import routes
from .models import SentJob, UnsentJob
from .routes import Route

type Name = tuple[str, str]
"""The backend and the topic of a row."""

_BATCH_MAX = 100
_BATCH_BYTES = 4 << 20
_RETRY_FOR = 1.0
"""Lets a request try each node. The next round reads the rows again."""
_READ_AGE_MAX = 30.0
"""Another sender may have moved a row since it was read, and the broker may forget an idempotency key after 60 s."""
_KEEP_MS = 8 * 86_400_000
"""The time between two checks whether the broker still has a sent job. It outlasts the default retention."""
_KNOWN_MAX = 10_000
_FULL = "QUEUE_FULL"
_UNUSABLE_SEQUENCE = ("SEQ_EXPIRED", "SEQ_GAP", "PRODUCER_SEQ_INVALID")

broker_ids: dict[str, str] = {}
"""By the id of a row. A job can run, and even end, before its sender has written this to the database."""


class UnknownTaskError(Exception):
    """The rows of a topic are left to other processes."""


class _Position(NamedTuple):
    """The number of a message in a producer stream."""

    producer_id: int
    producer_seq: int

    def plus(self, count: int) -> _Position:
        return _Position(self.producer_id, self.producer_seq + count)


def remember(job_id: str, broker_id: str) -> None:
    # The rollback of a test restores a row, which then gets another job.
    if _transactions.is_testing():
        return
    if len(broker_ids) >= _KNOWN_MAX:
        broker_ids.clear()
    broker_ids[job_id] = broker_id


class Sender:
    """One thread at a time may use it."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self._published: list[SentJob] = []
        """The jobs whose rows it has yet to delete. They are not sent again, however long the database is locked."""
        self._unconfirmed: dict[str, _Position] = {}
        """By id, the rows whose publish got no response, until the rows say so."""
        self._streams: dict[Name, _Position] = {}
        """The next position for each topic. A failure ends a stream, because its number may have been used."""
        self._refusals: list[Exception] = []
        self._read_at = 0.0

    def send(self, deadline: float = math.inf) -> dict[Name, Exception]:
        """Sends rows until none is left or the deadline has passed. Returns the errors of the topics that must wait."""
        self._refusals.clear()
        self._record()
        failures: dict[Name, Exception] = {}
        while time.monotonic() < deadline and (rows := self._read(failures)):
            known = routes.known()
            for name, batch in _by_name(rows).items():
                try:
                    if name not in known:
                        raise UnknownTaskError("this process has not imported the task")
                    for run in _runs(batch):
                        self._publish(known[name], run)
                except Exception as error:
                    failures[name] = error
            self._record()
        return failures

    def send_or_raise(self) -> None:
        for error in [*self.send().values(), *self._refusals]:
            if not isinstance(error, UnknownTaskError):
                raise error

    def refresh_remotes(self) -> None:
        """Reads the terms of the remotes that this process has used, which a transaction takes as they are."""
        for route in routes.known().values():
            if isinstance(route.task, Remote) and route.task.has_old_terms:
                self._read_at = time.monotonic()
                self._run(route, refresh_terms(route.task))

    def forget_ended(self) -> bool:
        """Deletes a batch of the ids whose jobs retention has removed. Returns whether there may be more."""
        now_ms, known = _now_ms(), routes.known()
        table = SentJob.objects.using(self.alias)
        due = table.filter(checked_ms__lt=now_ms - _KEEP_MS, topic__in={topic for _, topic in known})
        has_progressed = False
        for name, rows in _by_name(due[: 5 * _BATCH_MAX]).items():
            if route := known.get(name):
                self._read_at = time.monotonic()
                jobs = self._run(route, read_jobs([row.broker_id for row in rows]))
                ended = {broker_id for broker_id, job in jobs.items() if not job or job["state_name"] == "ended"}
                table.filter(id__in=[row.id for row in rows if row.broker_id in ended]).delete()
                table.filter(id__in=[row.id for row in rows]).update(checked_ms=now_ms)
                has_progressed = True
        return has_progressed

    def _read(self, skipped: Iterable[Name]) -> list[UnsentJob]:
        waiting = UnsentJob.objects.using(self.alias).filter(error=None)
        for backend, topic in skipped:
            waiting = waiting.exclude(backend=backend, topic=topic)

        self._read_at = time.monotonic()
        rows = list(waiting.order_by("position")[:_BATCH_MAX])
        sizes_before = itertools.accumulate((len(row.message) for row in rows), initial=0)
        return [row for row, size in zip(rows, sizes_before, strict=False) if size < _BATCH_BYTES]

    def _publish(self, route: Route, rows: Sequence[UnsentJob]) -> None:
        priority = max(_message(row).get("priority", 0) for row in rows)
        # An error here is the topic's, and must not mark a row.
        self._run(route, prepare_for_jobs(route.task, priority))

        try:
            if route.task.topic_has_schema and any(is_reference(_message(row)["payload"]) for row in rows):
                self._run(route, check_no_schema(route.task))
            published = self._produce(route, rows, priority)
        except RefusedError as error:
            # Without a code, the answer is not a broker's. A proxy's limit on the size still applies to the row.
            is_final = error.status == 413 or (isinstance(error, InvalidRequestError | ConflictError) and error.code)
            # A topic with a low limit may never have room for the whole batch.
            if not is_final and (error.code != _FULL or len(rows) == 1):
                raise
            if len(rows) == 1:
                self._mark_refused(rows[0], error)
            else:
                self._publish(route, rows[: len(rows) // 2])
                self._publish(route, rows[len(rows) // 2 :])
            return

        for row, job in zip(rows, published, strict=True):
            sent = SentJob(id=row.id, topic=row.topic, backend=row.backend, broker_id=job.id, checked_ms=_now_ms())
            self._published.append(sent)
            if not connections[self.alias].in_atomic_block:
                remember(row.id, job.id)

    def _produce(self, route: Route, rows: Sequence[UnsentJob], priority: int) -> list[Published]:
        task, messages, ids = route.task, [_message(row) for row in rows], [row.id for row in rows]
        name, repeated = (rows[0].backend, rows[0].topic), _position_of(rows[0])
        known = repeated or self._streams.pop(name, None)
        start = known or _Position(secrets.randbits(62) + 1, 1)
        headers = {"Mortar-Producer-Id": str(start.producer_id), "Mortar-Producer-Seq": str(start.producer_seq)}
        try:
            publish = store(task, priority, lambda: operations._produce(task.name, messages, ids[0], headers))
            published = self._run(route, publish)
        except (OutcomeUnknownError, RefusedError) as error:
            # The broker has forgotten the stream, or never got its earlier messages. The idempotency keys remain.
            if known and error.code in _UNUSABLE_SEQUENCE:
                if repeated:
                    UnsentJob.objects.using(self.alias).filter(id__in=ids).update(producer_id=None, producer_seq=None)
                for row in rows:
                    row.producer_id = row.producer_seq = None
                return self._produce(route, rows, priority)
            if isinstance(error, OutcomeUnknownError) and not repeated:
                self._unconfirmed |= {job_id: start.plus(index) for index, job_id in enumerate(ids)}
            raise

        if not repeated:
            self._streams[name] = start.plus(len(rows))
        return published

    def _run[T](self, route: Route, operation: Operation[T]) -> T:
        client = route.registry.client

        def check_age() -> None:
            if time.monotonic() > self._read_at + _READ_AGE_MAX:
                raise UnavailableError("the broker is too slow")

        def send(request: Request) -> Any:
            give_up_at = time.monotonic() + _RETRY_FOR
            request = replace(request, is_abandoned=lambda: time.monotonic() > give_up_at)
            return client._send(replace(request, on_attempt=check_age, final_code=_FULL))

        return client._run(operation, send)

    def _mark_refused(self, row: UnsentJob, error: Exception) -> None:
        self._refusals.append(error)
        reason = str(error.args[0]).removeprefix("message 0: ")
        if UnsentJob.objects.using(self.alias).filter(position=row.position, error=None).update(error=reason):
            text = "%s: the broker has refused the job %s, which stays in the table %s until its `error` is null: %s"
            log.error(text, row.topic, row.id, _transactions.TABLE, reason)

    def _record(self) -> None:
        # Of two publishes without a response, the first is the one that the broker would have stored.
        for job_id, position in self._unconfirmed.items():
            UnsentJob.objects.using(self.alias).filter(id=job_id, producer_id=None).update(**position._asdict())
        self._unconfirmed.clear()
        if not self._published:
            return

        # Where conflicts cannot be ignored, the other sender's commit is visible to the next try.
        sent, features = SentJob.objects.using(self.alias), connections[self.alias].features
        ids = [job.id for job in self._published]
        recorded = set() if features.supports_ignore_conflicts else set(sent.in_bulk(ids))
        # With one order, two senders cannot deadlock.
        new = sorted((job for job in self._published if job.id not in recorded), key=lambda job: job.id)
        with transaction.atomic(self.alias):
            sent.bulk_create(new, ignore_conflicts=features.supports_ignore_conflicts)
            UnsentJob.objects.using(self.alias).filter(id__in=ids).delete()
        self._published.clear()


def _by_name[Row: (UnsentJob, SentJob)](rows: Iterable[Row]) -> dict[Name, list[Row]]:
    groups = defaultdict(list)
    for row in rows:
        groups[row.backend, row.topic].append(row)
    return groups


def _position_of(row: UnsentJob) -> _Position | None:
    return _Position(row.producer_id, row.producer_seq) if row.producer_id and row.producer_seq else None


def _runs(rows: Sequence[UnsentJob]) -> list[list[UnsentJob]]:
    """Splits rows into requests, whose rows have either no positions or consecutive ones."""
    runs: list[list[UnsentJob]] = []
    expected = None
    for row in rows:
        position = _position_of(row)
        if not runs or position != expected:
            runs.append([])
        runs[-1].append(row)
        expected = position.plus(1) if position else None
    return runs


def _message(row: UnsentJob) -> dict[str, Any]:
    """The delay and the TTL count from the enqueue. The broker drops a job whose TTL has passed, and records that."""
    message: dict[str, Any] = json.loads(row.message)
    waited_ms = max(_now_ms() - row.enqueued_ms, 0)
    for name, least in (("delay_ms", 0), ("ttl_ms", 1)):
        if message.get(name):
            message[name] = max(message[name] - waited_ms, least)
    return message


def _now_ms() -> int:
    return int(time.time() * 1000)
