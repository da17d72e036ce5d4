"""Lets concurrent publishes to one topic share a request. There is no I/O here.

A publish that finds a request in flight waits for it, and later ones join it. Only their first attempt is shared. The
broker stores all messages of a request or none, so after a failure each call continues alone, with its own idempotency
key and its own outcome.
"""

import asyncio
import threading
from collections.abc import Callable, Hashable
from contextlib import suppress

from ._http import HttpRequest, Response, TransportError
from ._retry import Attempts, Result

PATIENCE = 0.1
"""The longest wait for the previous request, which may have gone to a node that hangs."""
_MESSAGES_MAX = 1000
_BYTES_MAX = 256 * 2**10
"""Well below the limits of proxies. A larger request would save no more time."""
_PREFIX, _SUFFIX = b'{"messages":[', b"]}"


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


class Batch[E: (Latch, asyncio.Event)]:
    """The calls of one request, which wait for `done`."""

    def __init__(self, key: Hashable, sender: Hashable, previous: E | None, done: E) -> None:
        self.key, self.sender = key, sender
        self.previous: E | None = previous
        """Is set when the request before this one has ended."""
        self.done: E = done
        self.calls: dict[Attempts, int] = {}
        """With the index of each message in the request, once that is sent."""
        self.size = 0
        self.is_open = True
        self.result: Result | None = None
        """`None` until the request is sent."""

    def result_of(self, call: Attempts) -> Result | None:
        """What the request has done for one call. `None` if that must send its message alone to find out."""
        result = self.result
        if len(self.calls) == 1 or not isinstance(result, Response):
            return result

        body = result.body or {}
        if 200 <= result.status < 300:
            stored = body.get("messages")
            is_complete = isinstance(stored, list) and len(stored) == len(self.calls)
            return result._replace(body={"messages": [body["messages"][self.calls[call]]]} if is_complete else None)

        # A refusal may be due to another message, or to their number.
        outcome = body.get("outcome", "refused" if result.status < 500 else "unknown")
        return None if outcome == "refused" else result


class Batches[E: (Latch, asyncio.Event)]:
    """The latest batch of each topic. Its sender calls `seal`, sets the `result`, and in any case calls `finish`."""

    def __init__(self, new_event: Callable[[], E]) -> None:
        self._new_event: Callable[[], E] = new_event
        self._lock = threading.Lock()
        self._latest: dict[Hashable, Batch[E]] = {}

    def join(self, key: Hashable, caller: Hashable, call: Attempts) -> Batch[E] | None:
        """Returns the batch of a call, or `None` if it must go alone. The `caller` of a new batch is its `sender`.

        A signal handler may publish in the middle of another publish, so no caller ever waits for itself.
        """
        if len(call.content) > _BYTES_MAX or self._lock.locked():
            return None

        with self._lock:
            batch = self._latest.get(key)
            if batch and batch.sender == caller:
                return None

            if not (batch and batch.is_open and _has_room(batch, call)):
                # A full batch is not waited for, so no call waits for more than one request.
                previous = batch.done if batch and not batch.is_open else None
                batch = self._latest[key] = Batch(key, caller, previous, self._new_event())

            batch.calls[call] = 0
            batch.size += len(call.content)
            return batch

    def withdraw(self, batch: Batch[E], call: Attempts) -> None:
        """Leaves out the message of a canceled call, unless it was sent."""
        with self._lock:
            if batch.is_open:
                del batch.calls[call]

    def seal(self, batch: Batch[E]) -> HttpRequest | None:
        """Admits no more calls, and starts the attempt of each. Returns `None` if they have stopped waiting."""
        with self._lock:
            if not (batch.is_open and batch.calls):
                return None
            batch.is_open = False

            first, *others = batch.calls
            request = first.next()
            for index, call in enumerate(others, 1):
                call.share_attempt(first)
                batch.calls[call] = index
            batch.result = TransportError("the call that was sending the request was interrupted")

        if not others:
            return request
        messages = [call.content[len(_PREFIX) : -len(_SUFFIX)] for call in batch.calls]
        return request._replace(content=_PREFIX + b",".join(messages) + _SUFFIX)

    def finish(self, batch: Batch[E]) -> None:
        """Wakes its calls. Each of them may do this, because a signal can keep the sender from it."""
        with self._lock:
            batch.is_open = False
            if self._latest.get(batch.key) is batch:
                del self._latest[batch.key]
        batch.done.set()


def _has_room[E: (Latch, asyncio.Event)](batch: Batch[E], call: Attempts) -> bool:
    return len(batch.calls) < _MESSAGES_MAX and batch.size + len(call.content) <= _BYTES_MAX
