"""The blocking and the asyncio client. They perform the I/O of the same operations."""

import asyncio
import functools
import inspect
import os
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Concatenate, Self, Unpack, cast, get_args

from . import _operations as operations
from . import views
from ._combine import PATIENCE, Batch, Batches, Latch
from ._durations import Duration, seconds
from ._fork import PerProcess
from ._http import AsyncTransport, Timeouts, Transport
from ._nodes import Nodes
from ._operations import Operation, exchanges, jobs, search
from ._operations import schedules as scheduling
from ._retry import Attempts, Request, Result
from .search import JobQuery

if TYPE_CHECKING:
    from .otel import OpenTelemetry


class _BaseClient[H: (Transport, AsyncTransport), E: (Latch, asyncio.Event)]:
    _transport: type[H]
    _event: type[E]

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        auth: tuple[str, str] | None = None,
        tls_ca: str | os.PathLike[str] | ssl.SSLContext | None = None,
        timeout: Duration = 20,
        # Without the quotes, `inspect.signature` would fail on a name that only the type checker has.
        tracing: "OpenTelemetry | None" = None,  # noqa: UP037
    ) -> None:
        """Configures the client. It connects with its first request.

        Args:
            urls: The HTTP listeners of the nodes, as a list or separated by commas. A request that fails moves on to
                the next. Defaults to `MORTARMQ_URL`, and then to `http://127.0.0.1:7191`.
            token: An access token. Defaults to `MORTARMQ_TOKEN`.
            auth: A user name and password, in place of a token.
            tls_ca: The file of the CA that issued the nodes' certificates, or an SSL context. Defaults to
                `MORTARMQ_TLS_CA`, and then to the system's CAs. With a CA, an `http://` URL is refused.
            timeout: Seconds for which a request is retried. A node has a third of that time to respond.
            tracing: `mortarmq.otel.OpenTelemetry()` records spans for this client and its workers.
        """
        if tracing is not None and (isinstance(tracing, type) or not hasattr(tracing, "_process")):
            raise TypeError("tracing must be `mortarmq.otel.OpenTelemetry()`, or None")

        self._start(Nodes(urls, token, auth, tls_ca, seconds("timeout", timeout)), tracing)

    @classmethod
    def _sharing(cls, nodes: Nodes, tracing: OpenTelemetry | None) -> Self:
        """A client with the nodes and credentials of another, and its own connections."""
        client = cls.__new__(cls)
        client._start(nodes, tracing)
        return client

    def _start(self, nodes: Nodes, tracing: OpenTelemetry | None) -> None:
        self._nodes, self._tracing = nodes, tracing
        # Processes that shared a connection would read each other's responses.
        self._transports: PerProcess[H] = PerProcess(functools.partial(self._transport, nodes.tls))
        self._batches: PerProcess[Batches[E]] = PerProcess(functools.partial(Batches, self._event))
        self._senders: set[asyncio.Task[None]] = set()

    @property
    def _http(self) -> H:
        return self._transports.get()


def _as_method[F: Callable[..., object]](operation: Callable[..., object], method: F) -> F:
    """Gives a method the documentation and signature of its operation, for `help` and `mock.create_autospec`."""
    signature = inspect.signature(operation)
    parameters = [inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY), *signature.parameters.values()]
    returns = get_args(signature.return_annotation)[-1]
    functools.update_wrapper(method, operation)
    vars(method)["__signature__"] = inspect.Signature(parameters, return_annotation=returns)
    return method


def _blocking[**P, T](operation: Callable[P, Operation[T]]) -> Callable[Concatenate[Client, P], T]:
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run(operation(*args, **kwargs))

    return _as_method(operation, method)


def _awaitable[**P, T](
    operation: Callable[P, Operation[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(operation(*args, **kwargs))

    return _as_method(operation, method)


class Client(_BaseClient[Transport, Latch]):
    """A blocking client. Threads can share one, and a forked child opens its own connections."""

    _transport = Transport
    _event = Latch

    publish = _blocking(operations.publish)
    publish_batch = _blocking(operations.publish_batch)
    ack_and_publish = _blocking(operations.ack_and_publish)
    peek = _blocking(operations.peek)
    create_topic = _blocking(operations.create_topic)
    get_topic = _blocking(operations.get_topic)
    list_topics = _blocking(operations.list_topics)
    update_topic = _blocking(operations.update_topic)
    delete_topic = _blocking(operations.delete_topic)
    create_group = _blocking(operations.create_group)
    get_group = _blocking(operations.get_group)
    list_groups = _blocking(operations.list_groups)
    update_group = _blocking(operations.update_group)
    delete_group = _blocking(operations.delete_group)
    seek = _blocking(operations.seek)
    purge = _blocking(operations.purge)
    list_dead_letters = _blocking(operations.list_dead_letters)
    redrive = _blocking(operations.redrive)
    purge_dead_letters = _blocking(operations.purge_dead_letters)
    trace = _blocking(operations.trace)
    balance = _blocking(operations.balance)
    job = _blocking(jobs.job)
    cancel = _blocking(jobs.cancel)
    reschedule = _blocking(jobs.reschedule)
    run_now = _blocking(jobs.run_now)
    retry = _blocking(jobs.retry)
    cancel_batch = _blocking(jobs.cancel_batch)
    run_now_batch = _blocking(jobs.run_now_batch)
    retry_batch = _blocking(jobs.retry_batch)
    purge_job = _blocking(jobs.purge_job)
    count_jobs = _blocking(search.count_jobs)
    retry_jobs = _blocking(search.retry_jobs)
    cancel_jobs = _blocking(search.cancel_jobs)
    purge_jobs = _blocking(search.purge_jobs)
    pause = _blocking(jobs.pause)
    resume = _blocking(jobs.resume)
    set_schedule = _blocking(scheduling.set_schedule)
    get_schedule = _blocking(scheduling.get_schedule)
    schedules = _blocking(scheduling.schedules)
    delete_schedule = _blocking(scheduling.delete_schedule)
    pause_schedule = _blocking(scheduling.pause_schedule)
    resume_schedule = _blocking(scheduling.resume_schedule)
    run_schedule = _blocking(scheduling.run_schedule)
    route = _blocking(exchanges.route)
    create_exchange = _blocking(exchanges.create_exchange)
    get_exchange = _blocking(exchanges.get_exchange)
    list_exchanges = _blocking(exchanges.list_exchanges)
    delete_exchange = _blocking(exchanges.delete_exchange)
    bind = _blocking(exchanges.bind)
    unbind = _blocking(exchanges.unbind)
    list_bindings = _blocking(exchanges.list_bindings)

    def list_jobs(
        self, topic: str, state: views.JobFilter, *, group: str | None = None, include_messages: bool | None = None
    ) -> Iterator[views.Job]:
        """The `pending`, `delayed`, `retrying`, `running` or `dead` jobs of a group, by position.

        It reads a page at a time. With `include_messages`, which is the default for `pending`, and the `consume` grant,
        each job has its `message`.
        """
        token = None
        while token != "":
            page = self._send(jobs.page_of_jobs(topic, state, group, token, include_messages=include_messages))
            yield from page["jobs"]
            token = page["next_page_token"]

    def find_jobs(self, topic: str, *, group: str | None = None, **query: Unpack[JobQuery]) -> Iterator[views.Job]:
        """The retained jobs of a group that match, newest first, each with its `message`. It reads a page at a time.

        Raises:
            IncompleteSearchError: Some jobs could not be searched. It follows the jobs that were found.
        """
        pages = search.pages_of_jobs(search.Scope([topic], group), search.encode_query(query), include_messages=True)
        while not pages.is_done:
            yield from self._run(pages.read())["jobs"]
        pages.check()

    def close(self) -> None:
        """Closes this process's connections."""
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _to_async(self) -> AsyncClient:
        return AsyncClient._sharing(self._nodes, self._tracing)

    def _run[T](self, steps: Operation[T], send: Callable[[Request], Any] | None = None) -> T:
        try:
            request = next(steps)
            while True:
                try:
                    body = (send or self._send)(request) if isinstance(request, Request) else request()
                except Exception as error:
                    request = steps.throw(error)
                else:
                    request = steps.send(body)
        except StopIteration as end:
            return cast(T, end.value)

    def _send(self, request: Request) -> Any:
        if request.delay:
            time.sleep(request.delay)
        if not (self._tracing and request.span):
            return self._send_with_retries(request)

        with self._tracing._request(request, self._nodes.current) as traced:
            traced.response = self._send_with_retries(traced.request)
        return traced.response

    def _send_with_retries(self, request: Request) -> Any:
        attempts = Attempts(self._nodes, request)
        result = self._send_combined(attempts) if request.may_share() else None
        while not attempts.accept(result or self._http.send(attempts.next(), attempts.timeouts)):
            result = None
            time.sleep(attempts.pause())
        return attempts.body

    def _send_combined(self, attempts: Attempts, *, has_waited: bool = False) -> Result | None:
        batches = self._batches.get()
        thread = threading.get_ident()
        if not (batch := batches.join(attempts, thread, None, has_waited=has_waited)):
            return None

        if batch.sender == thread:
            try:
                if previous := batch.previous:
                    previous.done.wait(previous.patience())
                if request := batches.seal(batch):
                    batches.record(batch, self._http.send(request, attempts.timeouts))
            finally:
                batches.finish(batch)
        else:
            self._wait_for_sender(batches, batch, attempts)

        if batch.must_regroup and not has_waited:
            return self._send_combined(attempts, has_waited=True)
        return batch.result_of(attempts)

    def _wait_for_sender(self, batches: Batches[Latch], batch: Batch[Latch], attempts: Attempts) -> None:
        connect, silence = attempts.timeouts
        try:
            if batch.done.wait(2 * PATIENCE) or batches.finish_if_open(batch):
                return
            if not batch.done.wait(connect and silence and connect + silence):
                batches.finish(batch)
        except BaseException:
            batches.withdraw(batch, attempts)
            raise


class AsyncClient(_BaseClient[AsyncTransport, asyncio.Event]):
    """A client for asyncio. Tasks of one event loop can share it, and a forked child opens its own connections."""

    _transport = AsyncTransport
    _event = asyncio.Event

    publish = _awaitable(operations.publish)
    publish_batch = _awaitable(operations.publish_batch)
    ack_and_publish = _awaitable(operations.ack_and_publish)
    peek = _awaitable(operations.peek)
    create_topic = _awaitable(operations.create_topic)
    get_topic = _awaitable(operations.get_topic)
    list_topics = _awaitable(operations.list_topics)
    update_topic = _awaitable(operations.update_topic)
    delete_topic = _awaitable(operations.delete_topic)
    create_group = _awaitable(operations.create_group)
    get_group = _awaitable(operations.get_group)
    list_groups = _awaitable(operations.list_groups)
    update_group = _awaitable(operations.update_group)
    delete_group = _awaitable(operations.delete_group)
    seek = _awaitable(operations.seek)
    purge = _awaitable(operations.purge)
    list_dead_letters = _awaitable(operations.list_dead_letters)
    redrive = _awaitable(operations.redrive)
    purge_dead_letters = _awaitable(operations.purge_dead_letters)
    trace = _awaitable(operations.trace)
    balance = _awaitable(operations.balance)
    job = _awaitable(jobs.job)
    cancel = _awaitable(jobs.cancel)
    reschedule = _awaitable(jobs.reschedule)
    run_now = _awaitable(jobs.run_now)
    retry = _awaitable(jobs.retry)
    cancel_batch = _awaitable(jobs.cancel_batch)
    run_now_batch = _awaitable(jobs.run_now_batch)
    retry_batch = _awaitable(jobs.retry_batch)
    purge_job = _awaitable(jobs.purge_job)
    count_jobs = _awaitable(search.count_jobs)
    retry_jobs = _awaitable(search.retry_jobs)
    cancel_jobs = _awaitable(search.cancel_jobs)
    purge_jobs = _awaitable(search.purge_jobs)
    pause = _awaitable(jobs.pause)
    resume = _awaitable(jobs.resume)
    set_schedule = _awaitable(scheduling.set_schedule)
    get_schedule = _awaitable(scheduling.get_schedule)
    schedules = _awaitable(scheduling.schedules)
    delete_schedule = _awaitable(scheduling.delete_schedule)
    pause_schedule = _awaitable(scheduling.pause_schedule)
    resume_schedule = _awaitable(scheduling.resume_schedule)
    run_schedule = _awaitable(scheduling.run_schedule)
    route = _awaitable(exchanges.route)
    create_exchange = _awaitable(exchanges.create_exchange)
    get_exchange = _awaitable(exchanges.get_exchange)
    list_exchanges = _awaitable(exchanges.list_exchanges)
    delete_exchange = _awaitable(exchanges.delete_exchange)
    bind = _awaitable(exchanges.bind)
    unbind = _awaitable(exchanges.unbind)
    list_bindings = _awaitable(exchanges.list_bindings)

    async def list_jobs(
        self, topic: str, state: views.JobFilter, *, group: str | None = None, include_messages: bool | None = None
    ) -> AsyncIterator[views.Job]:
        """As `Client.list_jobs`, for `async for`."""
        token = None
        while token != "":
            page = await self._send(jobs.page_of_jobs(topic, state, group, token, include_messages=include_messages))
            for job in page["jobs"]:
                yield job
            token = page["next_page_token"]

    async def find_jobs(
        self, topic: str, *, group: str | None = None, **query: Unpack[JobQuery]
    ) -> AsyncIterator[views.Job]:
        """As `Client.find_jobs`, for `async for`."""
        pages = search.pages_of_jobs(search.Scope([topic], group), search.encode_query(query), include_messages=True)
        while not pages.is_done:
            for job in (await self._run(pages.read()))["jobs"]:
                yield job
        pages.check()

    async def aclose(self) -> None:
        """Closes this process's connections."""
        own = [sender for sender in self._senders if sender.get_loop() is asyncio.get_running_loop()]
        await asyncio.gather(*(sender for sender in own if sender.cancel()), return_exceptions=True)
        await self._http.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    def _to_blocking(self) -> Client:
        return Client._sharing(self._nodes, self._tracing)

    async def _run[T](self, steps: Operation[T]) -> T:
        try:
            request = next(steps)
            while True:
                try:
                    body = await (self._send(request) if isinstance(request, Request) else asyncio.to_thread(request))
                except Exception as error:
                    request = steps.throw(error)
                else:
                    request = steps.send(body)
        except StopIteration as end:
            return cast(T, end.value)

    async def _send(self, request: Request) -> Any:
        if request.delay:
            await asyncio.sleep(request.delay)
        if not (self._tracing and request.span):
            return await self._send_with_retries(request)

        with self._tracing._request(request, self._nodes.current) as traced:
            traced.response = await self._send_with_retries(traced.request)
        return traced.response

    async def _send_with_retries(self, request: Request) -> Any:
        attempts = Attempts(self._nodes, request)
        shared = await self._send_combined(attempts) if request.may_share() else None
        while True:
            result, shared = shared or await self._http.send(attempts.next(), attempts.timeouts), None
            if attempts.discount_if_late(result):
                continue
            if attempts.accept(result):
                return attempts.body
            await asyncio.sleep(attempts.pause())

    async def _send_combined(self, attempts: Attempts, *, has_waited: bool = False) -> Result | None:
        batches = self._batches.get()
        if not (batch := batches.join(attempts, attempts, asyncio.get_running_loop(), has_waited=has_waited)):
            return None

        # The request has a task of its own, so that canceling one call does not affect the others.
        if batch.sender is attempts:
            self._senders.add(sender := asyncio.create_task(self._send_batch(batches, batch, attempts.timeouts)))
            sender.add_done_callback(self._senders.remove)
            sender.add_done_callback(lambda _: batches.finish(batch))

        try:
            await batch.done.wait()
        except asyncio.CancelledError:
            batches.withdraw(batch, attempts)
            raise

        if batch.must_regroup and not has_waited:
            return await self._send_combined(attempts, has_waited=True)
        return batch.result_of(attempts)

    async def _send_batch(
        self, batches: Batches[asyncio.Event], batch: Batch[asyncio.Event], timeouts: Timeouts
    ) -> None:
        if previous := batch.previous:
            with suppress(TimeoutError):
                async with asyncio.timeout(previous.patience()):
                    await previous.done.wait()
        if request := batches.seal(batch):
            batches.record(batch, await self._http.send(request, timeouts))
