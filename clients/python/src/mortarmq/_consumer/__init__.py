"""The requests of a worker. Loops poll for messages, renew their leases and settle them.

A busy worker does not poll: each settlement also asks for the next messages, which saves a request and a sync.
"""

import math
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from .._dispatcher.protocol import BATCH_MAX
from .._dispatcher.requests import worker_headers
from .._durations import milliseconds
from .._operations import path, transaction
from .._retry import TRANSIENT, Request, Settling
from ..errors import (
    ForbiddenError,
    MortarMQError,
    NotFoundError,
    OutcomeUnknownError,
    StaleLeaseError,
    UnreachableError,
)
from ..message import Publish, decode_delivery, encode_batch, log
from .leases import ACK, COMMITTED, RELEASE, Key, Lease, Leases, Settlement
from .runtime import Tasks, Threads

_POLL_WAIT = 1.0
"""A stopping worker waits for its last poll. If it hung up, the leases in a response on its way would expire."""
_TICK = 0.05
"""The interval at which leases are checked."""
_LINGER = 0.002
"""How long a settlement waits for others to share its request."""
_BLOCKED_LEASES_MAX = 5
"""An event loop that is blocked for this many lease lengths counts as hung, and its leases are left to expire."""
_CANCELLATION = 1.0
"""How long handlers get to end after the grace period or their timeout."""
_ABANDONED_MAX = 100
"""Beyond `concurrency`. Each holds a thread or a task, which only the end of the process frees."""
_LIMITS = ("rate_limit", "max_leases", "max_leases_per_key", "key_interval_ms", "keep_latest", "max_priority")
"""Messages that wait in a worker would start in a burst, keep leases from idle workers, or overtake urgent ones."""
_LIMITS_INTERVAL = 5.0
_POLL_ONLY_INTERVAL = 10.0
"""How long a worker only polls after a settlement has failed to receive, as in an outage."""
_SLOW_LEASES = 10
"""Without a timeout, a handler is reported after this many lease lengths."""


@dataclass(frozen=True, slots=True)
class Options:
    topic: str
    group: str
    concurrency: int
    prefetch: int
    lease: float | None
    grace: float
    timeout: float
    """The client's."""
    handler_timeout: float | None


class Consumer:
    """Feeds `leases` until it is stopped.

    `run` and `commit` await the handlers' runtime. The loops always run on threads: one turn of an event loop runs
    every ready handler, and many short ones can together outlast a lease.
    """

    def __init__(self, runtime: Threads | Tasks, options: Options, on_ready: Callable[[Lease], None]) -> None:
        self._threads = runtime.threads if isinstance(runtime, Tasks) else runtime
        self.leases = Leases(options.concurrency, options.prefetch, on_ready, self._threads.notify)
        self.failure: BaseException | None = None
        """The first error that has stopped it."""
        self._runtime, self._options = runtime, options
        self._lease = options.lease or 1.0
        self._loops: set[Callable[[], Awaitable[None]]] = set()
        self._headers = worker_headers()
        self._order: str | None = None
        self._settings: dict[str, Any] = {}
        self._limits_read_at = -math.inf
        self._poll_only_until = -math.inf
        self._receiving = threading.Lock()
        """Held while a request asks for messages, so that no two fill the same free slots."""
        self._has_keys: bool | None = None
        """Whether any message has had a key. `None` until the first message."""
        self._until_empty = self._is_stopping = self._is_done = False

    def stop(self, failure: BaseException | None = None) -> None:
        """Begins the shutdown."""
        self.failure = self.failure or failure
        self._is_stopping = True
        self.leases.close()
        self._threads.notify()

    async def run(self, *, until_empty: bool) -> None:
        self._until_empty = until_empty
        self._start(self._poll, self._settle, self._renew, self._expire)
        try:
            await self._runtime.wait(lambda: self._is_stopping)
        finally:
            await self.close()

    async def close(self) -> None:
        """Stops, waits for the running handlers and their settlements, and ends the loops."""
        try:
            self.stop()
            await self._shut_down()
        finally:
            self._is_done = True
            self._threads.notify()

    async def commit(self, lease: Lease, output: Publish) -> Settlement:
        """Acks a message with its handler's output. Raises a refusal, unless the lease has ended."""
        if not (messages := encode_batch(output.messages)):
            return ACK
        handles = [lease.message.receipt_handle]
        request = transaction(self._options.topic, self._options.group, handles, output.topic, messages)
        request.is_abandoned = lambda: self._is_done
        request.outlasts_proxy = True
        if not (is_due := self.leases.begin_commit(lease)):
            return RELEASE
        try:
            await self._runtime.wait(lambda: self._is_done or is_due())
            return await self._transact(request)
        except BaseException:
            # The end of `run` cancels the task, which is no failure of the handler.
            if self._is_done:
                return RELEASE
            raise

    async def _transact(self, request: Request) -> Settlement:
        may_be_committed = False
        while not self._is_done:
            try:
                await self._runtime.send(request)
                return COMMITTED
            except StaleLeaseError as error:
                if not error.acked:
                    self._warn("lost a lease: it ended before its transaction, so the message may be handled again")
                    return RELEASE
                if error.committed is False or not may_be_committed:
                    self._warn("dropped the output of a handler: its message was already acked")
                return COMMITTED
            except TRANSIENT as error:
                may_be_committed |= isinstance(error, OutcomeUnknownError)
                await self._back_off(self._runtime, "commit a transaction", error)
        return RELEASE

    async def _shut_down(self) -> None:
        leases, wait = self.leases, self._runtime.wait
        await wait(lambda: self._poll not in self._loops, 2 * _POLL_WAIT)
        await wait(lambda: not leases.unfinished, self._options.grace)
        self._lose_unfinished(leases.ending_before(math.inf), "their handlers outlasted the grace period")
        await wait(lambda: not leases.unfinished, _CANCELLATION)
        await wait(
            lambda: self._settle not in self._loops or not (leases.committing or leases.has_settlements()),
            self._options.timeout,
        )
        if not leases.is_empty():
            self._warn("some messages are not settled; they return when their leases end")

    async def _poll(self) -> None:
        # The first poll does not wait, so that a mistake in the configuration shows at once.
        wait = 0.0
        while True:
            await self._threads.wait(lambda: self._is_stopping or self._must_poll())
            if self._is_stopping:
                return
            if not self._receiving.acquire(blocking=False):
                continue
            try:
                # A settlement may have filled the free slots in the meantime.
                if not self.leases.wanted():
                    continue
                if self._must_read_limits():
                    await self._read_limits()
                    continue

                received = await self._receive(wait)
                wait = _TICK if self._until_empty else self._poll_wait()
                await self._accept(received)
                if self._until_empty and not received and self.leases.is_empty():
                    group = await self._read("groups", self._options.group or "default")
                    if group["depth"] == 0 and "stale" not in group:
                        self.stop()
            except TRANSIENT as error:
                if self._is_stopping:
                    return
                if not wait and isinstance(error, UnreachableError):
                    raise
                await self._back_off(self._threads, "receive messages", error)
            finally:
                self._receiving.release()

    def _poll_wait(self) -> float:
        """A lease counts from the start of its poll, so a long wait would leave too little time to renew it."""
        lease = self._options.lease or self._settings.get("lease_ms", 0) / 1000 or self._lease
        return min(max(lease, 1.0) / 3, _POLL_WAIT)

    def _must_poll(self) -> bool:
        return self._can_receive() and not (self.leases.has_settlements() and self._can_settle_and_receive())

    def _can_receive(self) -> bool:
        return not self._receiving.locked() and self.leases.wanted() > 0 and not self._is_loop_blocked()

    def _is_loop_blocked(self) -> bool:
        return self._runtime.blocked_for() >= _POLL_WAIT

    def _can_settle_and_receive(self) -> bool:
        is_allowed = not self._is_stopping and not self._must_read_limits() and time.monotonic() > self._poll_only_until
        return is_allowed and self._can_receive()

    def _must_read_limits(self) -> bool:
        holds_several = self._options.concurrency + self._options.prefetch > 1
        return holds_several and time.monotonic() > self._limits_read_at + _LIMITS_INTERVAL

    async def _read_limits(self) -> None:
        """Comes before the poll, because releasing a surplus would not return its share of a rate limit."""
        # The poll reports these errors, or creates the group with the settings of its topic.
        with suppress(ForbiddenError, NotFoundError):
            if not self._settings:
                self._settings = (await self._read(query={"partition": 0}))["settings"]
            self._settings |= (await self._read("groups", self._options.group or "default"))["settings"]
        self._limits_read_at = time.monotonic()

        limit = next(filter(self._settings.get, _LIMITS), None)
        if limit and self.leases.may_wait and self._options.prefetch:
            self._warn(f"prefetch is off, because it would defeat {limit}")
        self.leases.may_wait = limit is None

    def _batch_size(self) -> int:
        # Under key order, a response can hold several messages of one key, and only the first could start.
        if not self.leases.may_wait and self._settings["order"] != "none" and self._has_keys is not False:
            return 1
        return max(self.leases.wanted(), 1)

    async def _receive(self, wait: float) -> list[Lease]:
        group, lease = self._options.group, self._options.lease
        query = {
            "group": group,
            "max": self._batch_size(),
            "wait": f"{milliseconds('wait', wait)}ms",
            "lease_ms": lease and milliseconds("lease", lease),
            "payload_encoding": "base64",
        }
        request = self._read_request("consume", query=query, wait=wait)
        attempts: list[float] = []
        request.on_attempt = lambda: attempts.append(time.monotonic())
        body = await self._threads.send(request)
        return self._to_leases(body["messages"], attempts[-1]) if body else []

    def _to_leases(self, messages: list[dict[str, Any]], sent_at: float) -> list[Lease]:
        """The leases count from the start of their request, because a stall can delay the response for any time."""
        group = self._options.group
        if messages:
            self._lease = self._options.lease or max(messages[-1]["lease_ms"] / 1000, 1.0)
        return [Lease(decode_delivery(fields, group), sent_at + fields["lease_ms"] / 1000) for fields in messages]

    async def _accept(self, received: list[Lease]) -> None:
        keys = [key for lease in received if (key := lease.key)]
        if received and not self._has_keys:
            self._has_keys = bool(keys)

        # If the order cannot be read, keeping it is the safe choice.
        is_ordered = True
        try:
            if self._must_read_order(keys):
                await self._read_order()
            is_ordered = self._order != "none"
        finally:
            self.leases.add(received, is_ordered=is_ordered)

    def _must_read_order(self, keys: list[Key]) -> bool:
        """The group's order can change while the worker runs."""
        # Under key order, the leased messages of a key all come in one response.
        if self._order == "key":
            return any(map(self.leases.is_key_busy, keys))
        if self._order == "none":
            return len(set(keys)) < len(keys)
        return bool(keys)

    async def _read_order(self) -> None:
        group = self._options.group or "default"
        settings = (await self._read("groups", group))["settings"]
        order = settings["order"]

        # In a fair group, keys have a purpose without an order.
        if order == "none" and self._order != "none" and not settings.get("fair"):
            remedy = f"mortarmq groups set {self._options.topic}/{group} order=key"
            self._warn(f"the group has order=none, so messages of one key run in parallel; see `{remedy}`")
        self._order = order

    async def _read(self, *route: str, query: dict[str, Any] | None = None) -> Any:
        return await self._threads.send(self._read_request(*route, query=query))

    def _read_request(self, *route: str, query: dict[str, Any] | None = None, wait: float = 0) -> Request:
        target = path(self._options.topic, *route)
        request = Request(
            "GET", target, query or {}, headers=self._headers, wait=wait, is_abandoned=lambda: self._is_stopping
        )
        request.outlasts_proxy = True
        request.expected_field = "messages" if route == ("consume",) else "settings"
        return request

    async def _settle(self) -> None:
        while True:
            await self._threads.wait(lambda: self._is_done or self.leases.has_settlements())
            if self._is_done:
                return
            await self._threads.wait(self._is_settlement_due, _LINGER)
            if not (batch := self.leases.next_batch()):
                continue

            receives = self._can_settle_and_receive() and self._receiving.acquire(blocking=False)
            try:
                await self._settle_batch(batch, receives=receives)
            except TRANSIENT as error:
                self._poll_only_until = time.monotonic() + _POLL_ONLY_INTERVAL
                await self._back_off(self._threads, "settle messages", error)
            finally:
                if receives:
                    self._receiving.release()
                self._threads.notify()

    def _is_settlement_due(self) -> bool:
        return self.leases.is_batch_complete() or (self.leases.is_starved() and self._can_settle_and_receive())

    async def _settle_batch(self, batch: list[Lease], *, receives: bool) -> None:
        settlement, lease = batch[0].settlement, self._options.lease
        assert settlement is not None
        terms = {}
        if receives:
            lease_ms = lease and milliseconds("lease", lease)
            terms = {"receive": self._batch_size(), "receive_lease_ms": lease_ms, "receive_encoding": "base64"}
        sent_at = time.monotonic()
        body = await self._ack(batch, settlement._asdict() | terms)

        if settlement.settle == "ack":
            self._lose(_ended(batch, body), "they ended before their acks, so they may be handled again")
        if receives and "messages" not in body:
            self._poll_only_until = time.monotonic() + _POLL_ONLY_INTERVAL

        try:
            # This comes first, or a stopping worker would not wait to release these messages.
            if receives:
                await self._accept(self._to_leases(body.get("messages", []), sent_at))
        except TRANSIENT as error:
            self._warn(f"cannot read the order of the group, and keeps that of each key: {error.args[0]}")
        except MortarMQError as error:
            self.stop(error)
        self.leases.remove_batch(batch)

    async def _renew(self) -> None:
        while not self._is_done:
            lease = self._lease
            if self._runtime.blocked_for() > _BLOCKED_LEASES_MAX * lease:
                await self._threads.sleep(_TICK)
                continue

            due = self.leases.ending_before(time.monotonic() + lease * 2 / 3)
            # `_expire` deals with leases that cannot be renewed.
            with suppress(*TRANSIENT):
                for first in range(0, len(due), BATCH_MAX):
                    await self._extend(due[first : first + BATCH_MAX], lease)
            await self._next_tick()

    async def _extend(self, batch: list[Lease], seconds: float) -> None:
        sent_at, action = time.monotonic(), {"extend": "true", "lease_ms": milliseconds("lease", seconds)}
        ended = _ended(batch, await self._ack(batch, action, timeout=min(seconds, self._options.timeout)))
        for lease in set(batch).difference(ended):
            lease.deadline = sent_at + seconds
        self._lose_unfinished(ended, "the broker has ended them")

    async def _expire(self) -> None:
        """Stops handlers whose leases may have ended. A worker cannot tell a network partition from an outage."""
        while not self._is_done:
            self._lose_unfinished(self.leases.ending_before(time.monotonic()), "they were not renewed in time")
            if timeout := self._options.handler_timeout:
                self._enforce_timeout(timeout)
            else:
                self._report_slow_handlers()
            await self._next_tick()

    async def _next_tick(self) -> None:
        """Without leases there is nothing to check, so an idle consumer does not wake up."""
        await self._threads.sleep(_TICK)
        await self._threads.wait(lambda: self._is_done or not self.leases.is_empty())

    def _enforce_timeout(self, timeout: float) -> None:
        for lease in self._running_for(timeout + _CANCELLATION):
            if self.leases.abandon(lease):
                self._warn_of_handler(lease, "has not stopped; its message is nacked while it keeps running")
                assert lease.replace is not None
                lease.replace()

        for lease in self._running_for(timeout):
            if self.leases.time_out(lease, timeout):
                self._warn_of_handler(lease, f"exceeded its timeout of {timeout:g} s")

        if (count := self.leases.abandoned) >= self._options.concurrency + _ABANDONED_MAX:
            self.stop(RuntimeError(f"{count} handlers have not stopped after their timeout; restart the process"))

    def _running_for(self, seconds: float) -> list[Lease]:
        """The leases whose handlers have run this long, except those that only wait for a blocked event loop."""
        overdue = self.leases.running_before(time.monotonic() - seconds)
        certain = set(self.leases.running_before(self._runtime.caught_up_to() - seconds)) if overdue else set()
        return [lease for lease in overdue if lease in certain or (lease.holds_loop and lease.holds_loop())]

    def _report_slow_handlers(self) -> None:
        limit = _SLOW_LEASES * self._lease
        for lease in self.leases.running_before(time.monotonic() - limit):
            if not lease.is_reported_slow:
                lease.is_reported_slow = True
                self._warn_of_handler(lease, f"has run for {limit:.0f} s; set `handler_timeout` to limit that")

    def _warn_of_handler(self, lease: Lease, text: str) -> None:
        self._warn(f"the handler of {lease.message.partition}:{lease.message.sequence} {text}")

    def _lose_unfinished(self, leases: list[Lease], cause: str) -> None:
        # A message that has been acked has no lease either, but that does not affect its successor.
        self._lose([lease for lease in leases if not lease.is_decided and not lease.message.lease_lost], cause)

    def _lose(self, leases: list[Lease], cause: str) -> None:
        if leases:
            self._warn(f"lost {len(leases)} leases: {cause}")
            self.leases.lose(leases)

    async def _ack(self, batch: list[Lease], action: dict[str, Any], timeout: float | None = None) -> Any:
        """Settles or extends leases, and returns the response."""
        target, query = path(self._options.topic, "ack"), {"group": self._options.group} | action
        body = {"receipt_handles": [lease.message.receipt_handle for lease in batch]}
        request = Request(
            "POST", target, query, body, self._headers, timeout=timeout, is_abandoned=lambda: self._is_done
        )
        request.outlasts_proxy = True
        request.expected_field = "results"
        if "settle" in action:
            request.span = Settling(action["settle"], [lease.message for lease in batch])
        return await self._threads.send(request)

    async def _back_off(self, runtime: Threads | Tasks, action: str, error: MortarMQError) -> None:
        self._warn(f"cannot {action}, and will keep trying: {error.args[0]}")
        await runtime.sleep(min(self._options.timeout / 20, 1))

    def _start(self, *loops: Callable[[], Awaitable[None]]) -> None:
        for loop in loops:
            self._loops.add(loop)
            self._threads.spawn(self._supervise(loop))

    async def _supervise(self, loop: Callable[[], Awaitable[None]]) -> None:
        try:
            await loop()
        except Exception as error:
            self.stop(error)
        finally:
            self._loops.remove(loop)
            self._threads.notify()

    def _warn(self, text: str) -> None:
        if not self._is_done:
            log.warning("%s/%s: %s", self._options.topic, self._options.group, text)


def _ended(batch: list[Lease], response: Any) -> list[Lease]:
    """The leases that had ended before an ack request."""
    results = zip(batch, response["results"], strict=True)
    return [lease for lease, result in results if result["status"] != 204 and not result.get("acked")]
