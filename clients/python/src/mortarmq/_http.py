"""HTTP/1.1 on pooled connections, blocking and for asyncio. llhttp parses the responses.

With urllib3 an enqueue takes over twice the CPU time, and with aiohttp one and a half times.
"""

import asyncio
import functools
import json
import select
import socket
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import Hashable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, NamedTuple, Protocol, cast
from urllib.parse import quote, urlsplit

import aiohappyeyeballs
import httptools

_DEFAULT_PORTS = {"http": 80, "https": 443}
_IDLE_MAX = 100
_IDLE_SECONDS = 5.0
"""A proxy may close an older connection just as it is reused, which would make the outcome of a request unknown."""
_READ_BYTES = 64 * 2**10
"""Each read allocates this much. From 128 KiB on, that takes three system calls and a page fault."""
_POLL_SECONDS = 0.005
_NEXT_ADDRESS_SECONDS = 0.25
"""How long one address of a host may be silent before the next is tried too (RFC 8305)."""


class Url(NamedTuple):
    scheme: str
    host: str
    port: int
    path: str
    query: bytes


class HttpRequest(NamedTuple):
    method: str
    url: Url
    headers: Mapping[str, str]
    content: bytes


class Timeouts(NamedTuple):
    """In seconds, or `None` for no limit."""

    connect: float | None
    silence: float | None
    """How long the node may neither take nor send a byte."""


class Response(NamedTuple):
    status: int
    retry_after: str
    content: bytes
    body: dict[str, Any] | None
    """The content, if it is a JSON object."""
    headers: Mapping[bytes, bytes] = {}
    """With names in lower case."""


class TransportError(Exception):
    """There is no response. The request may have been sent."""


class ConnectError(TransportError):
    """The request was not sent."""


@functools.lru_cache(256)
def parse_url(text: str) -> Url:
    """Raises `ValueError` unless it is an HTTP URL. Characters that could end the request line are escaped."""
    parts = urlsplit(text)
    if parts.scheme not in _DEFAULT_PORTS or not parts.hostname or not text.isprintable() or " " in parts.netloc:
        raise ValueError(f"{text!r} is not an HTTP URL")

    path, query = (quote(part, safe="%/:@!$&'()*+,;=?") for part in (parts.path, parts.query))
    port = _DEFAULT_PORTS[parts.scheme] if parts.port is None else parts.port
    return Url(parts.scheme, parts.hostname.encode("idna").decode(), port, path, query.encode())


def _encode(request: HttpRequest) -> bytes:
    headers = "".join([f"{name}: {value}\r\n" for name, value in request.headers.items()])
    assert headers.count("\n") == headers.count("\r") == len(request.headers), "a header has a line break"

    length = "" if request.method == "GET" else f"Content-Length: {len(request.content)}\r\n"
    return f"{request.method} {_target_and_host(request.url)}{headers}{length}\r\n".encode("ascii") + request.content


@functools.lru_cache(256)
def _target_and_host(url: Url) -> str:
    host = f"[{url.host}]" if ":" in url.host else url.host
    port = "" if url.port == _DEFAULT_PORTS[url.scheme] else f":{url.port}"
    query = f"?{url.query.decode()}" if url.query else ""
    return f"{url.path}{query} HTTP/1.1\r\nHost: {host}{port}\r\n"


class _Parser:
    """Collects the responses of one connection. llhttp calls the methods that start with `on_`."""

    def __init__(self) -> None:
        self.is_reusable = False
        """Whether the connection stays open, and has carried nothing since the last response."""
        self._parser = httptools.HttpResponseParser(cast(Any, self))
        self._response: Response | None = None
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []
        self._ends_with_connection = False

    def feed(self, data: bytes) -> Response | None:
        """Returns the response once it is complete. Empty data stands for the end of the connection."""
        if not data and not self._ends_with_connection:
            raise TransportError("the connection was closed")
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise TransportError(f"the response is not HTTP: {error}") from error
        if not data:
            self.on_message_complete()

        response, self._response = self._response, None
        return response

    def on_message_begin(self) -> None:
        self.is_reusable, self._headers = False, {}

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self._ends_with_connection = self._headers.keys().isdisjoint((b"content-length", b"transfer-encoding"))

    def on_body(self, chunk: bytes) -> None:
        self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        content = b"".join(self._chunks)
        self._chunks, self._ends_with_connection = [], False

        if (status := self._parser.get_status_code()) >= 200 and not self._response:
            retry_after = self._headers.get(b"retry-after", b"").decode("latin-1")
            self._response = Response(status, retry_after, content, _parse_json(content), self._headers)
            self.is_reusable = self._parser.should_keep_alive()


def _parse_json(content: bytes) -> dict[str, Any] | None:
    try:
        body = json.loads(content.decode())
    except ValueError:
        return None
    return body if isinstance(body, dict) else None


class _Connection(Protocol):
    def fileno(self) -> int: ...

    def close(self) -> None: ...


class _Pool[C: _Connection]:
    """The idle connections to each node. The most recent is used first, so that a surplus expires."""

    def __init__(self, optional_thread_lock: AbstractContextManager[object]) -> None:
        self._optional_thread_lock = optional_thread_lock
        self._idle: defaultdict[Hashable, list[tuple[C, float]]] = defaultdict(list)

    def take(self, node: Hashable) -> C | None:
        while True:
            with self._optional_thread_lock:
                if not (idle := self._idle.get(node)):
                    return None
                connection, since = idle.pop()

            if time.monotonic() < since + _IDLE_SECONDS and _is_quiet(connection.fileno()):
                return connection
            connection.close()

    def release(self, node: Hashable, connection: C, *, is_reusable: bool) -> None:
        """Keeps a connection for the next request, or closes it."""
        if not is_reusable:
            connection.close()
            return

        now = time.monotonic()
        with self._optional_thread_lock:
            (idle := self._idle[node]).append((connection, now))
            if len(idle) > _IDLE_MAX or idle[0][1] + _IDLE_SECONDS < now:
                idle.pop(0)[0].close()

    def clear(self) -> list[C]:
        """Closes and returns the connections."""
        with self._optional_thread_lock:
            connections = [connection for idle in self._idle.values() for connection, _ in idle]
            self._idle.clear()

        for connection in connections:
            connection.close()
        return connections


def _is_quiet(descriptor: int) -> bool:
    """An idle connection that is readable has been closed by its other end."""
    if descriptor < 0:
        return False
    if not hasattr(select, "poll"):
        return not select.select([descriptor], [], [], 0)[0]

    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return not poll.poll(0)


class _SocketConnection:
    def __init__(self, url: Url, tls: ssl.SSLContext, timeout: float | None) -> None:
        self.parser = _Parser()
        self._timeout = timeout
        self._socket = socket.create_connection((url.host, url.port), timeout)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if url.scheme == "https":
                self._socket = _for_http_1(tls).wrap_socket(self._socket, server_hostname=url.host)
        except BaseException:
            self._socket.close()
            raise

    def exchange(self, data: bytes, timeout: float | None) -> Response:
        # Setting it takes a system call, and `gettimeout` returns a rounded value.
        if self._timeout != timeout:
            self._socket.settimeout(timeout)
            self._timeout = timeout

        unsent = memoryview(data)
        # A server that refuses a request may hang up before it has read all of it. Its response says why.
        with suppress(ConnectionError, ssl.SSLError):
            while unsent:
                unsent = unsent[self._socket.send(unsent[:_READ_BYTES]) :]

        while not (response := self.parser.feed(self._socket.recv(_READ_BYTES))):
            pass
        self.parser.is_reusable &= not unsent
        return response

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()


class Transport:
    """Sends requests from any thread."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        # A signal handler may publish while its thread holds the lock.
        self._pool = _Pool[_SocketConnection](threading.RLock())

    def send(self, request: HttpRequest, timeouts: Timeouts) -> Response | TransportError:
        url, data = request.url, _encode(request)
        node = url.scheme, url.host, url.port
        try:
            connection = self._pool.take(node) or _SocketConnection(url, self._tls, timeouts.connect)
        except OSError as error:
            return _caused_by(ConnectError, error)

        is_reusable = False
        try:
            response = connection.exchange(data, timeouts.silence)
            is_reusable = connection.parser.is_reusable
            return response
        except (OSError, TransportError) as error:
            return _caused_by(TransportError, error)
        finally:
            self._pool.release(node, connection, is_reusable=is_reusable)

    def close(self) -> None:
        self._pool.clear()


class _LoopConnection(asyncio.Protocol):
    _transport: asyncio.Transport
    _response: asyncio.Future[Response] | None = None
    _timer: asyncio.TimerHandle | None = None

    def __init__(self) -> None:
        self.parser = _Parser()
        self.loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[None] = self.loop.create_future()
        self._active_at = 0.0

    async def exchange(self, data: bytes, timeout: float | None) -> Response:
        self._response = self.loop.create_future()
        self._transport.write(data)
        self._active_at = time.monotonic()
        if timeout is not None:
            self._watch(timeout, self._transport.get_write_buffer_size())

        try:
            response = await self._response
        finally:
            self._response = None
            if self._timer:
                self._timer.cancel()
        self.parser.is_reusable &= not self._transport.get_write_buffer_size()
        return response

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if not self._response or self._response.done():
            return self.close()

        self._active_at = time.monotonic()
        try:
            if response := self.parser.feed(data):
                self._response.set_result(response)
        except TransportError as error:
            self._fail(error)

    def connection_lost(self, error: Exception | None) -> None:
        if error:
            self._fail(error)
        self.data_received(b"")
        self.closed.set_result(None)

    def fileno(self) -> int:
        is_open = not self._transport.is_closing()
        return cast(int, self._transport.get_extra_info("socket").fileno()) if is_open else -1

    def close(self) -> None:
        # Its loop may have been closed.
        with suppress(RuntimeError):
            self._transport.abort()

    def _watch(self, timeout: float, unsent_before: int, was_overdue: bool = False) -> None:
        if (unsent := self._transport.get_write_buffer_size()) < unsent_before:
            self._active_at = time.monotonic()

        left = self._active_at + timeout - time.monotonic()
        if left <= 0 and was_overdue:
            self._fail(TimeoutError("timed out"))
            return

        # After a block, uvloop runs overdue timers before it polls its sockets, so a timeout waits for one more poll.
        self._timer = self.loop.call_later(max(left, _POLL_SECONDS), self._watch, timeout, unsent, left <= 0)

    def _fail(self, error: Exception) -> None:
        if self._response and not self._response.done():
            self._response.set_exception(error)


class AsyncTransport:
    """Sends requests from the tasks of an event loop."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._pool = _Pool[_LoopConnection](nullcontext())
        self._loop: asyncio.AbstractEventLoop | None = None

    async def send(self, request: HttpRequest, timeouts: Timeouts) -> Response | TransportError:
        # A program may call `asyncio.run` several times, and each connection belongs to one loop.
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._loop = loop
            self._pool.clear()

        url, data = request.url, _encode(request)
        node = url.scheme, url.host, url.port
        try:
            connection = self._pool.take(node) or await self._connect(url, timeouts.connect)
        except OSError as error:
            return _caused_by(ConnectError, error)

        is_reusable = False
        try:
            response = await connection.exchange(data, timeouts.silence)
            is_reusable = connection.parser.is_reusable and loop is self._loop
            return response
        except (OSError, TransportError) as error:
            return _caused_by(TransportError, error)
        finally:
            self._pool.release(node, connection, is_reusable=is_reusable)

    async def close(self) -> None:
        for connection in self._pool.clear():
            if connection.loop is asyncio.get_running_loop():
                await asyncio.shield(connection.closed)

    async def _connect(self, url: Url, timeout: float | None) -> _LoopConnection:
        tls = _for_http_1(self._tls) if url.scheme == "https" else None
        async with asyncio.timeout(timeout):
            _, connection = await _create_connection(url, ssl=tls, server_hostname=url.host if tls else None)

        # The loop has run since the connect. If it has seen a close, uvloop's write would raise and asyncio's hang.
        if connection.fileno() < 0:
            raise ConnectionResetError("the server closed the connection at once")
        return connection


async def _create_connection(url: Url, **options: Any) -> tuple[asyncio.Transport, _LoopConnection]:
    """Connects to the first address of the host that answers. asyncio's own loop could do that, but uvloop cannot."""
    loop = asyncio.get_running_loop()
    # A lookup would wait for a thread of the application's executor, and an IP address needs none.
    if ":" in url.host or url.host.replace(".", "").isdecimal():
        return await loop.create_connection(_LoopConnection, url.host, url.port, **options)

    addresses = await loop.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)
    winner = await aiohappyeyeballs.start_connection(addresses, happy_eyeballs_delay=_NEXT_ADDRESS_SECONDS)
    try:
        return await loop.create_connection(_LoopConnection, sock=winner, **options)
    except BaseException:
        # uvloop has closed the descriptor. In uvloop 0.22 the socket would close it again, after it has been reused.
        if not isinstance(loop, asyncio.BaseEventLoop):
            winner.detach()
        raise


def _for_http_1(tls: ssl.SSLContext) -> ssl.SSLContext:
    """The application may share its context with a library that offers HTTP/2."""
    tls.set_alpn_protocols(["http/1.1"])
    return tls


def _caused_by(kind: type[TransportError], cause: Exception) -> TransportError:
    error = kind("timed out" if isinstance(cause, TimeoutError) else str(cause) or type(cause).__name__)
    error.__cause__ = cause
    return error
