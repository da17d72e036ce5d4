"""The leases that a worker holds: which may start, which are lost, and how each is settled. There is no I/O here."""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import groupby, islice
from operator import attrgetter
from typing import Literal, NamedTuple

from .._dispatcher.protocol import BATCH_MAX
from ..message import Delivery

type Key = tuple[int, str]


class Settlement(NamedTuple):
    """The query parameters of an ack."""

    settle: Literal["ack", "nack", "release", "postpone", "dead"]
    reason: str | None = None
    delay_ms: int | None = None


ACK, RELEASE = Settlement("ack"), Settlement("release")
COMMITTED = Settlement("ack")
"""A transaction has acked the message, so there is nothing to send."""


@dataclass(slots=True, eq=False)
class Lease:
    message: Delivery
    deadline: float
    """When it may end, by `time.monotonic`."""
    ordering_key: Key | None = None
    """Its `key`, if the group keeps key order."""
    is_started: bool = False
    is_committing: bool = False
    """Whether its handler has returned a transaction."""
    settlement: Settlement | None = None
    successor: Lease | None = None
    """The next message of its key in the same response. The broker ends that lease if this one ends without an ack."""
    cancel: Callable[[], object] | None = None
    """Interrupts its handler."""
    holds_loop: Callable[[], bool] | None = None
    """Whether the event loop is executing its handler right now."""
    running_since: float | None = None
    """When its handler was called, until that returns."""
    is_reported_slow: bool = False
    timeout_nack: Settlement | None = None
    """Replaces the result of a handler that has timed out."""
    replace: Callable[[], object] | None = None
    """Gives the slot of its handler to another."""

    @property
    def key(self) -> Key | None:
        """The broker orders a key only within one priority (P8)."""
        return None if self.message.key is None else (self.message.priority, self.message.key)

    @property
    def needs_renewal(self) -> bool:
        """After a timeout, the lease must last until the nack."""
        return not self.message.lease_lost or self.timeout_nack is not None

    @property
    def is_decided(self) -> bool:
        """Whether it is too late to stop its handler. Only the broker's response then says how the lease has ended."""
        return self.is_committing or self.settlement is not None

    @property
    def is_isolated(self) -> bool:
        """Whether the broker suspects the message of crashing its consumers."""
        return self.message.attempt >= 3 and self.message.cause in ("lease_expired", "consumer_lost")


class Leases:
    """Any thread may call the methods.

    A lease is passed to `on_ready` when it is the first of its key. The worker then calls `start` and, if that
    returns true, `finish`. `on_change` is called after every change, and may call the getters.

    Settlements leave in the order in which they were decided. Otherwise a crash could leave a message unacked after a
    later one of its key, and it would be handled again out of order.
    """

    def __init__(
        self, concurrency: int, prefetch: int, on_ready: Callable[[Lease], None], on_change: Callable[[], None]
    ) -> None:
        self.unfinished = 0
        """The leases that are waiting, running or committing."""
        self.committing = 0
        self.may_wait = True
        """Whether to lease messages that cannot start at once."""
        self.abandoned = 0
        """The handlers that are still running although their messages were nacked."""
        self._concurrency, self._limit = concurrency, concurrency + prefetch
        self._refill = min(1 + prefetch // 2, BATCH_MAX)
        self._on_ready, self._on_change = on_ready, on_change
        self._lock = threading.Lock()
        self._held: dict[Lease, None] = {}
        self._by_key: dict[Key, deque[Lease]] = {}
        self._runnable = self._running = 0
        self._isolated: Lease | None = None
        self._settlements: deque[Lease] = deque()
        self._is_closed = False

    def wanted(self) -> int:
        """How many messages to ask for now."""
        free = self._limit - self.unfinished
        if self._isolated is not None or len(self._settlements) > self._limit + BATCH_MAX:
            return 0
        if not self.may_wait:
            return max(min(self._concurrency - self.unfinished, BATCH_MAX), 0)
        if free >= self._refill:
            return min(free, BATCH_MAX)
        # Messages that wait for their key must not keep idle handlers from other keys.
        idle = min(self._concurrency - self._runnable, free + BATCH_MAX)
        return min(max(idle, free), BATCH_MAX) if idle > 0 else 0

    def add(self, leases: list[Lease], *, is_ordered: bool) -> None:
        """Takes the leases of one response. Keys matter only if the group keeps key order."""
        latest: dict[Key, Lease] = {}
        with self._lock:
            for lease in leases:
                self._held[lease] = None
                self.unfinished += 1
                if lease.is_isolated:
                    self._isolated = lease
                if self._is_closed or (not self.may_wait and lease.key in latest):
                    self._decide(lease, RELEASE)
                    continue
                if is_ordered and (key := lease.key) is not None:
                    lease.ordering_key = key
                    if key in latest:
                        latest[key].successor = lease
                    latest[key] = lease
                    if key in self._by_key:
                        self._by_key[key].append(lease)
                        continue
                    self._by_key[key] = deque()
                self._runnable += 1
                self._on_ready(lease)
            self._on_change()

    def start(self, lease: Lease, now: float) -> bool:
        """Whether to run the handler."""
        with self._lock:
            if now >= lease.deadline:
                self._lose(lease)
            lease.is_started = lease.settlement is None
            self._running += lease.is_started
            if not lease.is_started:
                self._advance(lease)
            return lease.is_started

    def begin_commit(self, lease: Lease) -> Callable[[], bool] | None:
        """Returns the condition for sending its transaction, or nothing if the handler was told to stop.

        The transaction must not overtake earlier settlements. Its key waits until `finish`, because it may be refused.
        """
        with self._lock:
            if lease.message.lease_lost:
                return None
            lease.is_committing = True
            self.committing += 1
            previous = self._settlements[-1] if self._settlements else None
            return lambda: previous not in self._held

    def finish(self, lease: Lease, settlement: Settlement) -> bool:
        """Returns false if the handler was abandoned, so that another has its slot."""
        with self._lock:
            if lease.settlement is not None:
                self.abandoned -= 1
                return False

            # A handler that was told to stop may have returned without doing its work.
            self._decide(lease, lease.timeout_nack or (RELEASE if lease.message.lease_lost else settlement))
            self.committing -= lease.is_committing
            if lease.settlement not in (ACK, COMMITTED):
                self._lose(lease.successor)
            self._advance(lease)
            return True

    def time_out(self, lease: Lease, timeout: float) -> bool:
        """Tells its handler to stop, and makes that a failure. Returns false if it is too late."""
        with self._lock:
            if lease.is_decided or lease.timeout_nack or lease.running_since is None:
                return False

            reason = f"HandlerTimeoutError: the handler exceeded its timeout of {timeout:g} s"
            lease.timeout_nack = Settlement("nack", reason)
            lease.message._exceeded_timeout = timeout
            self._lose(lease)
            self._on_change()
            return True

    def abandon(self, lease: Lease) -> bool:
        """Nacks after a timeout without waiting for the handler. Returns false if that has ended."""
        with self._lock:
            if lease.is_decided or not lease.timeout_nack:
                return False

            self.abandoned += 1
            self._decide(lease, lease.timeout_nack)
            self._advance(lease)
            return True

    def lose(self, leases: list[Lease]) -> None:
        """Stops the handlers of these leases and their successors, and releases those that have not started."""
        with self._lock:
            for lease in leases:
                self._lose(lease)
            self._on_change()

    def close(self) -> None:
        """Releases the leases that have not started, and any that arrive later."""
        with self._lock:
            self._is_closed = True
            for lease in self._held:
                if not lease.is_started and lease.settlement is None:
                    self._decide(lease, RELEASE)
            self._on_change()

    def ending_before(self, time: float) -> list[Lease]:
        with self._lock:
            return [lease for lease in self._held if lease.deadline < time and lease.needs_renewal]

    def running_before(self, time: float) -> list[Lease]:
        with self._lock:
            return [lease for lease in self._held if (lease.running_since or time) < time]

    def is_key_busy(self, key: Key) -> bool:
        return key in self._by_key

    def is_empty(self) -> bool:
        return not self._held

    def has_settlements(self) -> bool:
        return bool(self._settlements)

    def is_batch_complete(self) -> bool:
        """Whether waiting would not add to the next batch of settlements."""
        return len(self._settlements) >= BATCH_MAX or not self.unfinished

    def is_starved(self) -> bool:
        """Whether a handler is idle because every message has started."""
        return self._running == self.unfinished < self._concurrency

    def next_batch(self) -> list[Lease]:
        """The oldest settlements, as far as they are equal. They stay in the queue until `remove_batch`."""
        with self._lock:
            runs = groupby(islice(self._settlements, BATCH_MAX), attrgetter("settlement"))
            return next((list(run) for _, run in runs), [])

    def remove_batch(self, batch: list[Lease]) -> None:
        with self._lock:
            for _ in batch:
                self._remove(self._settlements.popleft())
            self._on_change()

    def _decide(self, lease: Lease, settlement: Settlement) -> None:
        lease.settlement = settlement
        self.unfinished -= 1
        self._running -= lease.is_started
        if settlement is COMMITTED:
            self._remove(lease)
        else:
            self._settlements.append(lease)

    def _remove(self, lease: Lease) -> None:
        del self._held[lease]
        if lease is self._isolated:
            self._isolated = None

    def _lose(self, lease: Lease | None) -> None:
        while lease:
            if not lease.is_decided and not lease.message.lease_lost:
                lease.message.lease_lost = True
                if not lease.is_started:
                    self._decide(lease, RELEASE)
                elif lease.cancel:
                    lease.cancel()
            lease = lease.successor

    def _advance(self, lease: Lease) -> None:
        """Lets the next message of the lease's key start."""
        key = lease.ordering_key
        if key is not None and self._by_key[key]:
            self._on_ready(self._by_key[key].popleft())
        else:
            self._runnable -= 1
            if key is not None:
                del self._by_key[key]
        self._on_change()
