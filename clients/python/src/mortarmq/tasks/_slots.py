"""Shares the slots of a worker among its tasks. There is no I/O here.

A task with a backlog is granted free slots, and leases that many jobs without waiting. A task without one has a long
poll for one job. That poll reserves no slot, so it starts only while a slot is free. While none is, such tasks take
turns to probe for a job with one granted slot. So a job is leased without a slot only if the worker has become busy
during a poll, and a busy worker does not use up a rate limit with releases.

Every slot is free, granted to one task, or held by one lease.
"""

import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto

from .._consumer.leases import Lease

_SLOT_TIMEOUT = 0.25
"""How long a job that has arrived without a slot waits for one. Then it is released, for another worker."""
_GRANT_TIMEOUT = 1.0
"""A task whose request hangs, as when its shard has no leader, loses its granted slots after this time."""
_PROBE_INTERVAL_PER_TASK = 0.02
"""Limits the probes of all tasks together to 50 a second, because each leaves a slot idle for a round trip."""


class Demand(Enum):
    RESTING = auto()
    """The task had no job, and waits for a free slot."""
    WATCHING = auto()
    """The task may have a long poll."""
    PROBING = auto()
    """The task has rested for too long, and wants one slot."""
    BACKLOG = auto()
    """The task's last request got all the jobs that it asked for."""


@dataclass(slots=True, eq=False)
class Share:
    """The part of the slots that one task has. Only `Slots` changes it, and calls its functions under its lock."""

    start: Callable[[Lease], None]
    wake: Callable[[], None]
    is_blocked: Callable[[], bool]
    demand: Demand = Demand.RESTING
    granted: int = 0
    """The slots that are reserved for its current or next request."""
    held: set[Lease] = field(default_factory=set)
    since: float = 0
    """When its last request ended, or when it was granted the first of its slots."""

    def wants_slot(self) -> bool:
        return (self.demand is Demand.BACKLOG or not self.granted) and not self.is_blocked()

    def size(self) -> int:
        return self.granted + len(self.held)


@dataclass(slots=True)
class _Arrival:
    """A leased job that waits for a slot."""

    share: Share
    lease: Lease
    arrived_at: float


class Slots:
    """Any thread may call the methods."""

    def __init__(self, concurrency: int, task_count: int) -> None:
        self._free = concurrency
        self._probe_interval = task_count * _PROBE_INTERVAL_PER_TASK
        self._lock = threading.Lock()
        self._resting: dict[Share, None] = {}
        self._contenders: dict[Share, None] = {}
        """The tasks that are probing or have a backlog. The one whose last turn is longest ago comes first."""
        self._arrivals: deque[_Arrival] = deque()

    def add(self, share: Share, lease: Lease) -> None:
        """Starts a job that has been leased, as soon as it has a slot."""
        with self._lock:
            if share.granted:
                share.granted -= 1
                _start(share, lease)
            else:
                self._arrivals.append(_Arrival(share, lease, time.monotonic()))
                self._distribute()

    def report(self, share: Share, *, has_backlog: bool) -> None:
        """Ends a request for jobs, after `add` was called for each."""
        with self._lock:
            share.since = time.monotonic()
            self._set_demand(share, Demand.BACKLOG if has_backlog else Demand.RESTING)
            self._distribute()

    def free(self, share: Share, lease: Lease) -> None:
        """Frees the slot of a job, unless that has been done. The caller must wake its task."""
        with self._lock:
            if lease in share.held:
                share.held.remove(lease)
                self._free += 1
                self._distribute(awake=share)

    def tick(self) -> list[tuple[Share, Lease]]:
        """Applies the time limits. Returns the jobs that have found no slot, which the caller must release."""
        now = time.monotonic()
        with self._lock:
            for share in [it for it in self._resting if it.since + self._probe_interval < now]:
                self._set_demand(share, Demand.PROBING)
            for share in [it for it in self._contenders if it.granted and it.since + _GRANT_TIMEOUT < now]:
                self._set_demand(share, Demand.WATCHING)
                share.wake()
            self._distribute()

            overdue = []
            while self._arrivals and self._arrivals[0].arrived_at + _SLOT_TIMEOUT < now:
                arrival = self._arrivals.popleft()
                overdue.append((arrival.share, arrival.lease))
            return overdue

    def _set_demand(self, share: Share, demand: Demand) -> None:
        share.demand = demand
        self._resting.pop(share, None)
        self._contenders.pop(share, None)
        if demand in (Demand.PROBING, Demand.BACKLOG):
            self._contenders[share] = None
            return

        self._free += share.granted
        share.granted = 0
        if demand is Demand.RESTING:
            self._resting[share] = None

    def _distribute(self, awake: Share | None = None) -> None:
        while self._free and self._arrivals:
            self._free -= 1
            arrival = self._arrivals.popleft()
            _start(arrival.share, arrival.lease)

        # The smallest share grows first. Otherwise a task with long jobs would come to hold every slot.
        woken: set[Share] = set()
        while self._free and (share := min(filter(Share.wants_slot, self._contenders), key=Share.size, default=None)):
            self._grant(share)
            woken.add(share)

        if self._free:
            for share in [it for it in self._resting if not it.is_blocked()]:
                self._set_demand(share, Demand.WATCHING)
                woken.add(share)

        for share in woken - {awake}:
            share.wake()

    def _grant(self, share: Share) -> None:
        if not share.granted:
            share.since = time.monotonic()
        share.granted += 1
        self._free -= 1
        self._contenders[share] = self._contenders.pop(share)


def _start(share: Share, lease: Lease) -> None:
    share.held.add(lease)
    share.start(lease)
