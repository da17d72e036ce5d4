"""Lets the concurrent publishes, saves and transactions of a client share a request. There is no I/O here.

A call that finds a request in flight waits for it, and later ones join it. Only their first attempt is shared. After a
failure each call continues alone, with its own idempotency key and its own outcome.

A response waits for its slowest write. So a topic whose request has failed temporarily or stalled is set apart: it has
a lane of its own, until a request there ends in time and without such a failure.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import suppress

from ._http import HttpRequest, TransportError
from ._retry import Attempts, Result
from ._writes import SharedRequest, combinable_of, has_failed_temporarily

PATIENCE = 0.1
"""A request that takes longer has stalled, perhaps at a node or a shard that hangs. Nothing waits for it any more."""
_COUNT_MAX = 1000
"""The broker's limit on the writes of a request, and on its messages."""
_BYTES_MAX = 256 * 2**10
"""Of the bodies. With the names of their writes, that is below the limits of the broker and of proxies."""
_TOPICS_APART_MAX = 10_000
"""A topic that is never written again would stay apart for good. Forgetting one only risks one more stall."""


class Latch:
    """An event for threads. A signal's exception could leave the lock of a `threading.Event` held for good."""

    def __init__(self) -> None:
        self._is_set = False
        self._gate = threading.Lock()
        self._gate.acquire()

    def set(self) -> None:
        self._is_set = True
        with suppress(RuntimeError):
            self._gate.release()

    def wait(self, timeout: float | None) -> bool:
        # Each waiter passes the gate on to the next.
        if not self._is_set and self._gate.acquire(timeout=-1 if timeout is None else timeout):
            self.set()
        return self._is_set


type _Lane = tuple[asyncio.AbstractEventLoop | None, str | None]
"""The event loop of its calls, if any, and their topic if that is set apart."""


class Batch[E: (Latch, asyncio.Event)]:
    """The calls of one request, which wait for `done`."""

    count = 0
    """The number of its messages and saves."""
    size = 0
    is_open = True
    must_regroup = False
    """Whether it has stored nothing, because one of its topics was set apart while it waited, or it was blocked."""
    request: SharedRequest | None = None
    """A lone call needs none."""
    stalls_at = 0.0
    """Is set when its request is sent."""
    has_stalled = False
    """Whether its topics were set apart before its response."""
    shares: dict[Attempts, Result | None] | None = None

    def __init__(self, lane: _Lane, sender: Hashable, previous: Batch[E] | None, done: E) -> None:
        self.lane = lane
        self.sender = sender
        self.previous: Batch[E] | None = previous
        """The batch in flight for which this one waits, until it is sealed."""
        self.done: E = done
        self.calls: dict[Attempts, str] = {}
        """With the topic of each."""

    def result_of(self, call: Attempts) -> Result | None:
        """What the request has done for one call. `None` if that must go alone to find out."""
        if self.shares is not None:
            return self.shares[call]
        return TransportError("the call that was sending the request was interrupted") if self.stalls_at else None

    def patience(self) -> float:
        """The time until its request has stalled."""
        return max(self.stalls_at - time.monotonic(), 0)


class Batches[E: (Latch, asyncio.Event)]:
    """The latest batch of each lane. Its sender calls `seal` and `record`, and in any case `finish`."""

    def __init__(self, new_event: Callable[[], E]) -> None:
        self._new_event: Callable[[], E] = new_event
        self._lock = threading.Lock()
        self._latest: dict[_Lane, Batch[E]] = {}
        self._topics_apart: set[str] = set()
        self._is_blocked = False
        """Whether a gateway has refused the shared route. Only the publishes to one topic can then share a request."""

    def join(
        self, call: Attempts, caller: Hashable, loop: asyncio.AbstractEventLoop | None, *, has_waited: bool
    ) -> Batch[E] | None:
        """Returns the batch of a call, or `None` if it must go alone. The `caller` of a new batch is its `sender`.

        A signal handler may publish in the middle of another publish, so no caller ever waits for itself.
        """
        kind, topic, messages = combinable_of(call)
        count = max(messages, 1)
        size = len(call.content)
        if size > _BYTES_MAX or (self._is_blocked and kind != "produce") or self._lock.locked():
            return None

        with self._lock:
            lane = (loop, topic if self._is_blocked or topic in self._topics_apart else None)
            batch = self._latest.get(lane)
            if batch and batch.sender == caller:
                return None

            if not (batch and batch.is_open and batch.count + count <= _COUNT_MAX and batch.size + size <= _BYTES_MAX):
                # A full batch is not waited for, so no call waits for more than one request.
                previous = batch if batch and not batch.is_open and not has_waited else None
                batch = self._latest[lane] = Batch(lane, caller, previous, self._new_event())

            batch.calls[call] = topic
            batch.count += count
            batch.size += size
            return batch

    def withdraw(self, batch: Batch[E], call: Attempts) -> None:
        """Leaves out the write of a call that no longer waits, unless it was sent."""
        with self._lock:
            if batch.is_open:
                del batch.calls[call]

    def seal(self, batch: Batch[E]) -> HttpRequest | None:
        """Admits no more calls, and starts the attempt of each. Returns `None` if there is nothing to send."""
        with self._lock:
            previous, batch.previous = batch.previous, None
            if previous and previous.stalls_at and previous.shares is None and not previous.has_stalled:
                previous.has_stalled = True
                self._set_apart(previous.calls.values())

            if not (batch.is_open and batch.calls):
                return None
            batch.is_open = False
            _, topic_apart = batch.lane
            if topic_apart is None and self._topics_apart and not self._topics_apart.isdisjoint(batch.calls.values()):
                batch.must_regroup = True
                return None

            if len(batch.calls) == 1:
                (call,) = batch.calls
                request = call.next()
            else:
                batch.request = SharedRequest(batch.calls)
                request = batch.request.http
            batch.stalls_at = time.monotonic() + PATIENCE
            return request

    def record(self, batch: Batch[E], result: Result) -> None:
        failed: Collection[str]
        if batch.request:
            batch.shares, failed = batch.request.divide(result)
            if batch.request.is_blocked(result):
                self._is_blocked = batch.must_regroup = True
        else:
            batch.shares = dict.fromkeys(batch.calls, result)
            failed = batch.calls.values() if has_failed_temporarily(result) else ()
        if time.monotonic() > batch.stalls_at:
            failed = batch.calls.values()

        _, topic_apart = batch.lane
        # A stalled request does not show which topic was slow, and the others may have succeeded since.
        if batch.has_stalled or (topic_apart is None and not failed):
            return
        with self._lock:
            self._topics_apart -= {topic_apart}
            self._set_apart(failed)

    def finish(self, batch: Batch[E]) -> None:
        """Wakes its calls. Each of them may do this, because a signal can keep the sender from it."""
        with self._lock:
            batch.is_open = False
            if self._latest.get(batch.lane) is batch:
                del self._latest[batch.lane]
        batch.done.set()

    def finish_if_open(self, batch: Batch[E]) -> bool:
        """Lets the calls go alone if their sender is held up, such as by a signal handler, or is gone."""
        with self._lock:
            was_open, batch.is_open = batch.is_open, False
        if was_open:
            self.finish(batch)
        return was_open

    def _set_apart(self, topics: Iterable[str]) -> None:
        if len(self._topics_apart) > _TOPICS_APART_MAX:
            self._topics_apart.clear()
        self._topics_apart.update(topics)
