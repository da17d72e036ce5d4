"""The threads that make a dispatcher's requests. Each has one in flight at most, whatever the number of tasks.

A busy worker does not poll: each settlement also asks for the next jobs, which saves a request and a sync.
"""

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from .._retry import TRANSIENT, Request, error_of_item, is_temporary
from ..client import Client
from ..errors import InvalidRequestError, MortarMQError, StaleLeaseError
from ..message import log
from .clock import monotonic
from .declarer import Declarer
from .dispatcher import Dispatcher, Receive
from .leases import Result
from .logs import warn_of_tasks
from .monitor import Gate, Monitor
from .protocol import BATCH_MAX, HOLD_TIME, Declaration, Write
from .requests import (
    TASKS,
    Settled,
    Subscription,
    describe_settled,
    renewal_item,
    settlement_item,
    work_request,
    worker_headers,
    write_request,
)
from .state import STOP_TIMEOUT, Attempt, list_ids

_LINGER = 0.002
"""Jobs that end within this time of their start share the request for their settlements."""
_CHECK_INTERVAL = 0.1
"""The interval at which renewals and retries are sent."""
_POLL_WAIT_PER_TASK = 0.01
"""A poll costs the broker more with more tasks, but a stopping worker waits for its last one."""
_POLL_WAIT_MIN = 1.0
_POLL_WAIT_MAX = 5.0
POLL_SHARE_OF_LEASE = 1 / 3
"""A lease counts from the start of its poll, so a longer wait would leave too little time to renew it."""
_EMPTY_POLL_INTERVAL = 0.05
"""Keeps a worker from spinning if the broker does not let its polls wait."""
_EARLY_POLLS = 8
"""A poll cannot tell a backlog from a job that has just come, so a settlement looks again after this many."""
_WARN_AFTER = 5.0
"""Failures that end sooner, as in an election, are not logged."""


class Lanes:
    def __init__(
        self,
        client: Client,
        dispatcher: Dispatcher,
        monitor: Monitor,
        declaration: Declaration | None,
        gate: Gate | None = None,
        subscription: Subscription = TASKS,
    ) -> None:
        """The settle lane waits at `gate`."""
        self.declarer = Declarer(client, declaration, dispatcher, monitor) if declaration else None
        """Start it before the lanes. Without one, a missing topic stops the worker."""
        self.on_settled: Callable[[Settled], None] | None = None
        """Records spans."""
        self.on_idle: Callable[[float], None] | None = None
        """Gets the seconds for which the broker has had no job. No job is held or can arrive during the call."""
        self._idle_for = 0.0
        self._client = client
        self._dispatcher = dispatcher
        self._leases = dispatcher.leases
        self._monitor = monitor
        self._gate = gate
        self._subscription = subscription
        self._headers = worker_headers()
        self._poll_wait = min(max(len(dispatcher.tasks) * _POLL_WAIT_PER_TASK, _POLL_WAIT_MIN), _POLL_WAIT_MAX)
        self._fit_poll_wait([task["settings"] for task in declaration["tasks"]] if declaration else [])
        self.pause = min(client._nodes.timeout / 20, 1)
        """The time between a failed request and its repeat."""
        self._closed = threading.Event()
        self._has_connected = False
        self._is_failing = False
        self._poll_ends_at = -math.inf
        self._polls = False
        self._early_polls = 0
        """The number of further settlements that leave their slots to the poll."""
        self._give_up_at = math.inf
        self._topic_errors: dict[str, int] = {}
        """The statuses that have been logged, by topic."""
        self._running: set[Callable[[], None]] = set()
        """The lanes that have a thread."""
        self._failing_since: dict[str, float] = {}
        """For each failing task. It is infinite once the failure is logged."""

    def start(self, *, polls: bool = True) -> None:
        self._polls = polls
        for lane in [self._settle, self._renew, self._retry] + ([self._poll] if polls else []):
            self._start(lane)

    def is_reachable(self) -> bool:
        return self._has_connected and not self._is_failing and not self._client._nodes.outage.is_down

    def stop(self, failure: BaseException | None = None) -> None:
        """Stops the worker."""
        with self._monitor:
            self._dispatcher.stop(monotonic(), failure)

    def is_done(self, *, are_jobs_done: bool) -> bool:
        """Whether a stopping worker may end. Call it inside the monitor.

        The worker waits for its last poll, because the leases in a response on its way would otherwise expire.
        Transactions and settlements get the client's timeout.
        """
        now = monotonic()
        are_jobs_done = are_jobs_done and not self._leases.writing
        if are_jobs_done or now > self._dispatcher.grace_ends_at + STOP_TIMEOUT:
            self._give_up_at = min(self._give_up_at, now + self._client._nodes.timeout)
        if now < self._poll_ends_at:
            return False
        return now >= self._give_up_at or (are_jobs_done and not any(it.settlement for it in self._leases.held))

    def close(self) -> None:
        with self._monitor:
            self._closed.set()
            for attempt in self._leases.held:
                attempt.conclude(is_stored=False, is_answered=False)
            for attempt in self._leases.writing:
                attempt.warn_of_lost_writes("the broker has not responded")
            if self._leases.held:
                log.warning(
                    "these jobs are not settled, and return when their leases end: %s",
                    list_ids(list(self._leases.held)),
                )
        if self.declarer:
            self.declarer.wait_for_stop()

    def receive(self, wait: float = 0) -> bool:
        """Asks for jobs once, and returns whether any came."""
        with self._monitor:
            sent_at = monotonic()
            if not (receive := self._dispatcher.begin_receive(sent_at, wait)):
                return False
            self._poll_ends_at = sent_at + wait + STOP_TIMEOUT
            may_be_idle = not self._leases.held and len(receive.topics) == len(self._dispatcher.tasks)

        request = work_request([], receive, self._subscription)
        request.is_abandoned = lambda: self._dispatcher.is_stopping
        # After an outage, a lease that counted from the first attempt would seem to be over.
        request.on_attempt = lambda: setattr(receive, "began_at", monotonic())
        response: Mapping[str, Any] = {}
        try:
            response = self._send(request)
        finally:
            with self._monitor:
                self._poll_ends_at = -math.inf
                self._accept(receive, response)

        if len(response["errors"]) >= len(receive.topics):
            self._closed.wait(self.pause)
        elif wait and not response["messages"]:
            self._closed.wait(sent_at + _EMPTY_POLL_INTERVAL - monotonic())

        if response["messages"]:
            self._idle_for = 0
        elif may_be_idle and self.on_idle and not any(is_temporary(it["status"]) for it in response["errors"]):
            # Any time beyond the wait was spent on retries, or on a broker that did not respond.
            self._idle_for += min(monotonic() - sent_at, wait)
            self.on_idle(self._idle_for)
        return bool(response["messages"])

    def _start(self, lane: Callable[[], None]) -> None:
        self._running.add(lane)
        threading.Thread(target=self._supervise, args=(lane,), name="mortarmq", daemon=True).start()

    def _supervise(self, lane: Callable[[], None]) -> None:
        try:
            lane()
            self._running.remove(lane)
        except BaseException as error:
            self.stop(error)

    def _poll(self) -> None:
        dispatcher = self._dispatcher
        while True:
            with self._monitor:
                self._monitor.wait(
                    lambda: dispatcher.is_stopping or (not self._leases.settlements and dispatcher.can_receive())
                )
            if dispatcher.is_stopping:
                return

            try:
                # The first poll does not wait, so that a mistake in the configuration shows at once.
                self.receive(self._poll_wait if self._has_connected else 0)
            except TRANSIENT as error:
                if not dispatcher.is_stopping and not self._client._nodes.outage.is_down:
                    log.warning("cannot receive jobs, and will keep trying: %s", error.args[0])
                self._closed.wait(self.pause)

    def _settle(self) -> None:
        dispatcher = self._dispatcher
        queue = self._leases.settlements
        while not self._closed.is_set():
            with self._monitor:
                self._monitor.wait(lambda: queue or self._closed.is_set(), None, self._gate)
                self._monitor.wait(lambda: not dispatcher.is_holding or self._leases.pausing, HOLD_TIME, self._gate)
                linger = dispatcher.dispatched_at + _LINGER - monotonic()
                self._monitor.wait(self._is_batch_complete, linger, self._gate)
                batch = self._leases.take(queue)
                dispatcher.has_rejected = False
                receive = dispatcher.begin_receive(monotonic()) if batch and not self._early_polls else None
                self._early_polls = max(self._early_polls - 1, 0)
            self._settle_batch(batch, receive)

    def _is_batch_complete(self) -> bool:
        """A pause never lingers, because other workers start the jobs that it covers until the broker has it."""
        leases = self._leases
        is_urgent = bool(leases.pausing) or self._dispatcher.has_rejected
        return is_urgent or not self._dispatcher.busy_slots or len(leases.settlements) >= BATCH_MAX

    def _renew(self) -> None:
        while not self._closed.wait(_CHECK_INTERVAL):
            self._renew_due(are_retries=False)

    def _retry(self) -> None:
        """Each kind of retry has a thread while it has work. On one, a request that hangs would let leases expire."""
        leases = self._leases
        while not self._closed.wait(_CHECK_INTERVAL):
            with self._monitor:
                self._failing_since = {it: self._failing_since.get(it, monotonic()) for it in leases.failing_tasks}
                has_work = {
                    self._retry_renewals: bool(leases.failing_tasks and leases.held),
                    self._retry_settlements: bool(leases.retries),
                    self._store_writes: bool(leases.writing),
                }
            for lane in has_work:
                if has_work[lane] and lane not in self._running:
                    self._start(lane)

    def _retry_renewals(self) -> None:
        self._renew_due(are_retries=True)

    def _retry_settlements(self) -> None:
        # After an outage, there may be many batches.
        for _ in range(0, len(self._leases.retries), BATCH_MAX):
            with self._monitor:
                batch = self._leases.take(self._leases.retries)
            self._settle_batch(batch, None)
        self._warn_of_failures()

    def _store_writes(self) -> None:
        """Stores the finished work that jobs have left behind. It makes one failing request for each task at most."""
        with self._monitor:
            attempts = list(self._leases.writing)
        failing: set[str] = set()
        for attempt in attempts:
            while attempt.task.name not in failing and (writes := attempt.writes):
                if (is_stored := self._store_write(attempt, writes[0])) is None:
                    failing.add(attempt.task.name)
                else:
                    with self._monitor:
                        self._leases.record_write(attempt, is_stored=is_stored)
        if failing:
            self._closed.wait(self.pause)

    def _store_write(self, attempt: Attempt, write: Write) -> bool | None:
        """Returns `None` if it must be repeated."""
        try:
            self._client._send(write_request(write))
        except MortarMQError as error:
            # After the grace period, a broker that responds must get the release, or the job would lose an attempt.
            if isinstance(error, TRANSIENT) and not (error.code and monotonic() >= self._dispatcher.grace_ends_at):
                return None
            if not (isinstance(error, StaleLeaseError) and error.acked):
                attempt.warn_of_lost_writes(error.args[0])
            return False
        return True

    def _warn_of_failures(self) -> None:
        """Warns once for each task, except in an outage, which has its own line."""
        problems = {}
        with self._monitor:
            for name in {attempt.task.name for attempt in self._leases.retries} & self._leases.failing_tasks.keys():
                is_lasting = monotonic() > self._failing_since.get(name, math.inf) + _WARN_AFTER
                if is_lasting and not self._client._nodes.outage.is_down:
                    self._failing_since[name] = math.inf
                    problems[name] = self._leases.failing_tasks[name]
        warn_of_tasks("cannot settle jobs, and will keep trying", problems)

    def _settle_batch(self, batch: list[Attempt], receive: Receive | None) -> None:
        if not batch:
            return

        response = self._send_settlements(batch, receive)
        with self._monitor:
            now = monotonic()
            for attempt, result in zip(batch, response["results"], strict=True):
                self._leases.record_settlement(attempt, result, now)
            if receive:
                self._accept(receive, response)
                # The next polls begin beside the settlements instead of after them, because the broker leases a job
                # to a waiting poll in the commit that stores it.
                if self._polls and not response.get("messages") and not self._dispatcher.is_receiving:
                    self._early_polls = _EARLY_POLLS

    def _send_settlements(self, batch: list[Attempt], receive: Receive | None) -> Mapping[str, Any]:
        request = work_request([settlement_item(attempt) for attempt in batch], receive, self._subscription)
        request.may_be_too_large = True
        started_ns = time.time_ns()
        try:
            response = self._send(request)
        except MortarMQError as error:
            if isinstance(error, InvalidRequestError) and (len(batch) > 1 or receive):
                # Only a request with nothing else shows that a settlement is invalid, or too large for a proxy.
                return {"results": [self._send_settlements([attempt], None)["results"][0] for attempt in batch]}
            return {"results": [self._result_of(error)] * len(batch)}

        if self.on_settled:
            self.on_settled(describe_settled(batch, started_ns))
        return response

    def _renew_due(self, *, are_retries: bool) -> None:
        with self._monitor:
            due = self._leases.due_renewals(monotonic(), are_retries=are_retries)
        for first in range(0, len(due), BATCH_MAX):
            self._renew_batch(due[first : first + BATCH_MAX])

    def _renew_batch(self, batch: Sequence[Attempt]) -> None:
        request = work_request([renewal_item(attempt) for attempt in batch], None, self._subscription)
        request.timeout = min(self._client._nodes.timeout, *(attempt.lease for attempt in batch))
        sent_at = monotonic()
        try:
            results = self._send(request)["results"]
        except MortarMQError as error:
            results = [self._result_of(error)] * len(batch)

        with self._monitor:
            for attempt, result in zip(batch, results, strict=True):
                if cause := self._leases.record_renewal(attempt, result, sent_at):
                    self._dispatcher.stop_job(attempt, cause, monotonic())

    def _result_of(self, error: MortarMQError) -> Result:
        """The result of each item of a failed request. An error such as revoked credentials stops the worker."""
        if isinstance(error, TRANSIENT):
            return {"status": 503, "error": error.args[0]}
        if not isinstance(error, InvalidRequestError):
            self.stop(error)
        return {"status": error.status or 400, "error": error.args[0]}

    def _send(self, request: Request) -> Mapping[str, Any]:
        request.headers = self._headers
        try:
            response = self._client._send(request)
        except MortarMQError as error:
            self._is_failing = error.code is None
            raise

        self._has_connected = True
        self._is_failing = False
        return cast(Mapping[str, Any], response)

    def _accept(self, receive: Receive, response: Mapping[str, Any]) -> None:
        if messages := response.get("messages", ()):
            self._dispatcher.record_limit(messages[0]["topic"], response.get("limit"))
        self._dispatcher.accept(receive, messages, monotonic())
        # An operator may have shortened the declared lease.
        self._fit_poll_wait(messages[:1])
        if "errors" not in response:
            return

        errors = response["errors"]
        new = [item for item in errors if self._topic_errors.get(item["topic"]) != item["status"]]
        temporary = {item["topic"]: item.get("error", "") for item in new if is_temporary(item["status"])}
        warn_of_tasks("cannot receive jobs, and will keep trying", temporary)

        for item in errors:
            if item["status"] == 404 and self.declarer:
                self._handle_missing_topic(item["topic"], self.declarer)
            elif not is_temporary(item["status"]):
                self._dispatcher.stop(monotonic(), error_of_item(item))
        self._topic_errors = {item["topic"]: item["status"] for item in errors}

    def _fit_poll_wait(self, sources: Sequence[Mapping[str, Any]]) -> None:
        """Takes settings or messages."""
        for lease_ms in filter(None, (source.get("lease_ms") for source in sources)):
            self._poll_wait = min(self._poll_wait, max(lease_ms / 1000, 1) * POLL_SHARE_OF_LEASE)

    def _handle_missing_topic(self, topic: str, declarer: Declarer) -> None:
        # The group that reads dead letters exists only while the broker has the declaration.
        if self._dispatcher.tasks[topic].is_on_dead:
            return

        if self._topic_errors.get(topic) != 404:
            log.warning("%s: the topic was deleted with its jobs, and is created again", topic)
        declarer.repeat_soon(topic)
