"""The leases that a dispatcher holds, and the settlements that the broker has yet to confirm. There is no I/O here."""

from collections.abc import Mapping
from itertools import islice
from typing import Any

from .._retry import encode_json, is_temporary
from .logs import is_fatal
from .protocol import ACK, BATCH_MAX, RELEASE, Pause, Settlement
from .state import Attempt, StopCause

type Result = Mapping[str, Any]
"""The broker's response to one settlement or renewal."""

_BATCH_BYTES_MAX = 512 << 10
"""Keeps a body within the 1 MiB that proxies usually allow. A larger result has a request of its own."""


class Leases:
    """The items of a task whose last item failed temporarily are retries, until one succeeds.

    Retries travel in requests of their own, so that a shard that is down delays no other task.
    """

    def __init__(self) -> None:
        self.held: dict[Attempt, None] = {}
        self.settlements: dict[Attempt, None] = {}
        """Those that are not in flight, the oldest first."""
        self.retries: dict[Attempt, None] = {}
        """As `settlements`, for the failing tasks."""
        self.failing_tasks: dict[str, str] = {}
        """With the error of the last item."""
        self.pausing: dict[Attempt, Pause] = {}
        """The attempts whose settlement pauses their task or key, until the broker has responded to it."""
        self.writing: dict[Attempt, None] = {}
        """Those whose settlement waits until the broker has taken or refused their `writes`."""
        self._deferred: list[Attempt] = []

    def settle(self, attempt: Attempt, settlement: Settlement) -> None:
        attempt.settlement = settlement
        if is_fatal(attempt.message, settlement):
            attempt.fatal_error = attempt.fatal_error or (settlement.reason or "").partition("\n")[0]
        if pause := settlement.pause_of(attempt.message):
            self.pausing[attempt] = pause
        if settlement.action == "committed":
            del self.held[attempt]
            # Another attempt may have acked the job first, with another result.
            attempt.conclude(is_stored=False)
        else:
            self._enqueue(attempt)

    def record_write(self, attempt: Attempt, *, is_stored: bool) -> None:
        """Follows the broker's response to the first of its `writes`. After a refusal, the others are dropped."""
        attempt.writes = attempt.writes[1:] if is_stored else []
        if not attempt.writes and attempt in self.writing:
            del self.writing[attempt]
            self._enqueue(attempt)

    def defer_release(self, attempt: Attempt) -> None:
        """Keeps its lease until `release_deferred`."""
        attempt.settlement = RELEASE
        self._deferred.append(attempt)

    def release_deferred(self) -> None:
        for attempt in self._deferred:
            self._enqueue(attempt)
        self._deferred.clear()

    def take(self, queue: dict[Attempt, None]) -> list[Attempt]:
        """Removes the next batch from `settlements` or `retries`. Each must come back to `record_settlement`."""
        batch: list[Attempt] = []
        size = 0
        for attempt in islice(queue, BATCH_MAX):
            size += _size_of(attempt.settlement)
            if batch and size > _BATCH_BYTES_MAX:
                break
            batch.append(attempt)

        for attempt in batch:
            del queue[attempt]
        return batch

    def due_renewals(self, now: float, *, are_retries: bool) -> list[Attempt]:
        """The leases that have used a third of their length."""
        return [
            attempt
            for attempt in self.held
            if attempt.lease_ends_at - now < attempt.lease * 2 / 3
            and attempt.is_renewed
            and (attempt.task.name in self.failing_tasks) == are_retries
        ]

    def record_settlement(self, attempt: Attempt, result: Result, now: float) -> None:
        # Nearly every settlement is a stored ack, of which nothing else needs to hear.
        if attempt.settlement is ACK and result["status"] == 204 and not (self.failing_tasks or attempt.task.announces):
            del self.held[attempt]
            return
        if self._has_failed_temporarily(attempt, result):
            attempt.may_be_settled = True
            self._enqueue(attempt)
            return

        settlement = attempt.settlement
        assert settlement is not None
        self.pausing.pop(attempt, None)
        if result["status"] in (404, 410):
            if settlement.action == "ack" and not (result.get("acked") or result.get("canceled")):
                attempt.log.warning("lost its lease before its ack, so it may run again")
        elif result["status"] != 204:
            write = attempt.log.warning if settlement.result is None else attempt.log.error
            write("cannot be settled with %s: %s", settlement.action, result.get("error"))
            if (plain := _plainest_form(settlement)) != settlement:
                self.settle(attempt, plain)
                return
        del self.held[attempt]
        attempt.conclude(is_stored=_is_stored(attempt, result, now))

    def record_renewal(self, attempt: Attempt, result: Result, sent_at: float) -> StopCause | None:
        """Returns why the job must stop, if it must."""
        if self._has_failed_temporarily(attempt, result):
            return None

        if result["status"] == 204:
            attempt.lease_ends_at = sent_at + attempt.lease
        else:
            attempt.is_renewed = False
        if result.get("canceled") or not attempt.is_renewed:
            # The broker would refuse the writes, but on a full disk it does not say so.
            self.record_write(attempt, is_stored=False)
        if result.get("canceled"):
            return "cancel"
        return None if attempt.is_renewed else "lost lease"

    def _enqueue(self, attempt: Attempt) -> None:
        if attempt.writes:
            self.writing[attempt] = None
        elif attempt.task.name in self.failing_tasks:
            self.retries[attempt] = None
        else:
            self.settlements[attempt] = None

    def _has_failed_temporarily(self, attempt: Attempt, result: Result) -> bool:
        name = attempt.task.name
        if not is_temporary(result["status"]):
            self.failing_tasks.pop(name, None)
            return False

        if name not in self.failing_tasks:
            for other in [it for it in self.settlements if it.task.name == name]:
                self.retries[other] = self.settlements.pop(other)
        self.failing_tasks[name] = result.get("error", "")
        return True


def _size_of(settlement: Settlement | None) -> int:
    """The bytes of JSON in its parts that can be large."""
    assert settlement is not None
    size = len(settlement.result.encode()) if settlement.result else 0
    if settlement.reason or settlement.until:
        size += len(encode_json([settlement.reason, settlement.until]).encode(errors="replace"))
    return size


def _is_stored(attempt: Attempt, result: Result, now: float) -> bool:
    """A lease that is gone before its time was ended by the earlier request whose response was lost."""
    if result.get("canceled"):
        return False
    if result["status"] != 410 or result.get("acked"):
        return bool(result["status"] == 204)
    is_ack = attempt.settlement is not None and attempt.settlement.action == "ack"
    return attempt.may_be_settled and not is_ack and now < attempt.lease_ends_at


def _plainest_form(settlement: Settlement) -> Settlement:
    """Replaces a settlement that was refused for good, as when it is invalid or too large."""
    if settlement.action == "ack":
        return Settlement("ack", "the broker or a proxy has refused it" if settlement.result else None)
    return Settlement("release" if settlement.action == "postpone" else settlement.action)
