"""Waits for the results of many jobs over a few connections, with `POST /v1/jobs/status`.

Each lane is a thread with a connection of its own, so a wait takes nothing from a producer, and works with any event
loop. Each job is in one request at most. All lanes but the last wait long. The last free one returns soon, so that new
jobs, and those that do not fit, take turns in it.
"""

import copy
import functools
import math
import threading
import time
import weakref
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, cast

from .. import views
from .._dispatcher.protocol import GROUP
from .._durations import milliseconds
from .._fork import PerProcess
from .._nodes import Nodes
from .._operations import segment
from .._retry import TRANSIENT, Request, error_of_item, is_certificate_error, is_temporary
from ..client import Client
from ..errors import InvalidRequestError, MortarMQError, UnavailableError
from ..message import log

_LANES = 4
_IDS_MAX = 1000
"""The broker's limit on one request."""
_ID_LENGTH_MAX = 100
_LONG_WAIT = 5.0
_SHORT_WAIT = 0.05
_PAUSE_MAX = 0.25
_IDLE_TIMEOUT = 2.0

_Outcome = views.Job | Exception
type _Answers = dict[str, _Outcome]
"""By id. It leaves out the jobs that have not ended, if the request has waited."""


@dataclass(slots=True, eq=False)
class Query:
    """One caller's interest in one job."""

    future: Future[_Outcome] = field(default_factory=Future)
    failures: int = 0
    outage: Exception | None = None
    """Why a query that does not wait has no outcome."""


@dataclass(slots=True)
class _Queries:
    """The queries that wait for their jobs to end, or those that do not."""

    by_id: dict[str, set[Query]] = field(default_factory=dict)
    queue: dict[str, None] = field(default_factory=dict)
    """The ids that are in no request, in the order of their turns."""
    in_flight: set[str] = field(default_factory=set)


class Results:
    """Any thread may call the methods. Its lanes start on demand, and end when they are idle."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._waits = _Queries()
        self._reads = _Queries()
        self._lanes = 0
        self._idle_lanes = 0
        self._lanes_by_wait = {_LONG_WAIT: 0, _SHORT_WAIT: 0}
        self._closes = 0
        self._outage_began_at: float | None = None

    @contextmanager
    def query(self, job_id: str, *, waits: bool) -> Iterator[Query]:
        """Gets the job once it has ended if it `waits`, and otherwise in any state."""
        _check_id(job_id)
        queries = self._waits if waits else self._reads
        query = Query()
        try:
            with self._lock:
                queries.by_id.setdefault(job_id, set()).add(query)
                self._enqueue(queries, job_id)
                self._wake_lane()
            yield query
        finally:
            with self._lock:
                self._withdraw(queries, job_id, query)

    def close(self) -> None:
        """Ends the idle lanes with their connections."""
        with self._lock:
            self._closes += 1
            self._changed.notify_all()

    def _enqueue(self, queries: _Queries, job_id: str) -> None:
        if job_id in queries.by_id and job_id not in queries.in_flight:
            queries.queue[job_id] = None

    def _withdraw(self, queries: _Queries, job_id: str, query: Query) -> None:
        if (others := queries.by_id.get(job_id)) is not None:
            others.discard(query)
            if not others:
                del queries.by_id[job_id]
                queries.queue.pop(job_id, None)

    def _wake_lane(self) -> None:
        if self._idle_lanes:
            self._changed.notify()
        elif self._lanes < _LANES:
            threading.Thread(target=self._serve, name="mortarmq", daemon=True).start()
            self._lanes += 1

    def _serve(self) -> None:
        """Runs one lane."""
        client = Client._sharing(self._nodes, None)
        queries = self._waits
        while True:
            with self._lock:
                if not self._wait_for_ids():
                    client.close()
                    self._lanes -= 1
                    return
                queries = self._next_queries(queries)
                ids = self._take(queries)
                wait = self._choose_wait() if queries is self._waits else None
                # A query that joins a read in flight could get a state from before its call.
                askers = queries.by_id if wait else {job_id: set(queries.by_id[job_id]) for job_id in ids}

            sent_at = time.monotonic()
            answers = self._fetch(client, ids, wait)
            settled = self._deliver(queries, askers, answers)
            if wait and settled < len(ids):
                time.sleep(_pause(len(ids), settled, wait, time.monotonic() - sent_at))
            self._give_back(queries, ids, wait, has_expired=not answers)

    def _wait_for_ids(self) -> bool:
        """Returns false if the lane is not needed."""
        closes = self._closes
        self._idle_lanes += 1
        self._changed.wait_for(lambda: self._has_ids() or self._closes > closes, _IDLE_TIMEOUT)
        self._idle_lanes -= 1
        return self._has_ids()

    def _has_ids(self) -> bool:
        return bool(self._reads.queue or self._waits.queue)

    def _next_queries(self, previous: _Queries) -> _Queries:
        """Reads and waits take turns."""
        other = self._reads if previous is self._waits else self._waits
        return other if other.queue else previous

    def _choose_wait(self) -> float:
        wait = _LONG_WAIT if self._lanes_by_wait[_LONG_WAIT] < _LANES - 1 else _SHORT_WAIT
        self._lanes_by_wait[wait] += 1
        return wait

    def _take(self, queries: _Queries) -> list[str]:
        ids = list(islice(queries.queue, _IDS_MAX))
        for job_id in ids:
            del queries.queue[job_id]
        queries.in_flight.update(ids)

        if self._has_ids():
            self._wake_lane()
        return ids

    def _give_back(self, queries: _Queries, ids: list[str], wait: float | None, *, has_expired: bool) -> None:
        with self._lock:
            if wait:
                self._lanes_by_wait[wait] -= 1
            queries.in_flight.difference_update(ids)
            for job_id in ids:
                self._enqueue(queries, job_id)
            can_merge = wait == _LONG_WAIT and has_expired and self._lanes_by_wait[_SHORT_WAIT] > 0

        # The short lane then adds these jobs to its own, and waits long. Otherwise four slow jobs would keep it busy.
        if can_merge:
            time.sleep(2 * _SHORT_WAIT)

    def _deliver(self, queries: _Queries, askers: Mapping[str, set[Query]], answers: _Answers) -> int:
        """Returns how many queries it has settled. A wait outlasts an outage, and a read tries each node once."""
        settled = []
        with self._lock:
            for job_id, outcome in answers.items():
                for query in list(askers.get(job_id, ())):
                    if isinstance(outcome, Exception) and is_outage(outcome):
                        query.failures += 1
                        if queries is self._waits or query.failures < len(self._nodes.urls):
                            continue
                        query.outage = outcome
                    self._withdraw(queries, job_id, query)
                    settled.append((query, outcome))

        for query, outcome in settled:
            # A job that is stopped cancels its future.
            with suppress(InvalidStateError):
                query.future.set_result(copy.copy(outcome))
        return len(settled)

    def _fetch(self, client: Client, ids: list[str], wait: float | None) -> _Answers:
        try:
            answers = answers_of(ids, client._send(_status_request(ids, wait)))
        except Exception as error:
            if is_outage(error):
                self._record_outage(error)
            return dict.fromkeys(ids, error)

        self._outage_began_at = None
        return answers

    def _record_outage(self, error: Exception) -> None:
        """Warns once of an outage that any other request would have reported, since a wait may have no timeout."""
        now = time.monotonic()
        if self._outage_began_at is None:
            self._outage_began_at = now
        elif now > self._outage_began_at + self._nodes.timeout:
            self._outage_began_at = math.inf
            log.warning("cannot wait for results, and will keep trying: %s", error.args[0])


def results_of(client: Client) -> Results:
    """A forked process has none of its parent's lanes, so it gets its own."""
    results = _by_client.get(client) or _by_client.setdefault(
        client, PerProcess(functools.partial(Results, client._nodes))
    )
    return results.get()


def close_results(client: Client) -> None:
    if results := _by_client.get(client):
        results.get().close()


def answers_of(ids: list[str], body: Mapping[str, Any]) -> _Answers:
    """Reads a response of `POST /v1/jobs/status`. It also leaves out the jobs whose results did not fit into it."""
    items = dict(zip(ids, body["results"], strict=True))
    unanswered = (202, 429) if any(item["status"] == 200 for item in items.values()) else (202,)
    return {job_id: _outcome_of(it) for job_id, it in items.items() if it["status"] not in unanswered}


def _pause(asked: int, settled: int, wait: float, elapsed: float) -> float:
    """Keeps a lane from spinning in an outage, and from repeating a large request for each job that ends."""
    longest = min(wait, _PAUSE_MAX)
    if not settled:
        return max(longest - elapsed, 0)
    return longest * ((asked - settled) / _IDS_MAX) ** 2


def _check_id(job_id: str) -> None:
    """One caller's id must not fail the request that it shares with others."""
    if len(segment("job", job_id)) > _ID_LENGTH_MAX:
        raise InvalidRequestError(f"{job_id[:_ID_LENGTH_MAX]!r} is not the id of a job")


def _status_request(ids: list[str], wait: float | None) -> Request:
    """It gets one attempt, after whose failure the client moves on to the next node."""
    terms = {} if wait is None else {"wait_ms": milliseconds("wait", wait)}
    body = {"ids": ids, "group": GROUP, "follow": True} | terms
    request = Request("POST", "/jobs/status", body=body, expected_field="results")
    request.wait = wait or 0
    request.is_abandoned = lambda: True
    request.outlasts_proxy = True
    return request


def _outcome_of(item: Mapping[str, Any]) -> _Outcome:
    if item["status"] == 200:
        return cast(views.Job, item["job"])
    if is_temporary(item["status"]):
        return UnavailableError(item.get("error", ""))
    return error_of_item(item)


def is_outage(error: Exception) -> bool:
    if not isinstance(error, MortarMQError) or is_certificate_error(error):
        return False
    return isinstance(error, TRANSIENT) or error._is_stale


_by_client: weakref.WeakKeyDictionary[Client, PerProcess[Results]] = weakref.WeakKeyDictionary()
