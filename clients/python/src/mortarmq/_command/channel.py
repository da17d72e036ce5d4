"""The connection between the supervisor and one child, and its messages beside the commands and events of a runner."""

import marshal
import socket
import struct
import threading
from contextlib import suppress
from typing import Any, NamedTuple, TypedDict, get_args

from .._dispatcher.protocol import Command, Event
from .._dispatcher.requests import Settled

CHILD_VARIABLE = "MORTARMQ_WORKER_CHILD"
"""Marks a process as a child. Its value is the JSON of its `Orders`."""
_LENGTH = struct.Struct("I")
_READ_BYTES = 2**16


class Orders(TypedDict):
    parent: int
    sockets: list[int]
    """The descriptor of its channel, or those of a relay's connections."""
    tasks: list[str] | None
    """Those that the first child has reported. A child that is given them creates no topic."""
    is_relay: bool


class Settings(TypedDict):
    """All that the supervisor learns of the app."""

    tasks: list[tuple[str, float | None, bool, bool, str | None, bool, bool]]
    declaration: dict[str, Any]
    urls: list[str]
    headers: dict[str, str]
    timeout: float
    tls_ca: str | None
    needs_relay: bool
    """Whether the app has TLS settings that cannot leave its process."""
    log_level: int
    has_log_handlers: bool
    has_stop_hooks: bool
    has_tracing: bool


class Hello(NamedTuple):
    """The child serves."""

    settings: str
    """The JSON of its `Settings`."""


class Logged(NamedTuple):
    """Answers the oldest `Log`."""


class Failed(NamedTuple):
    """Stops the command."""

    problem: str


class Log(NamedTuple):
    """Has the child emit one of the supervisor's records."""

    fields: dict[str, Any]


class Exit(NamedTuple):
    """Follows the child's last job."""


ChildMessage = Event | Hello | Logged | Failed
ParentMessage = Command | Log | Settled | Exit
_KINDS = {kind.__name__: kind for kind in get_args(ChildMessage | ParentMessage)}


class Channel:
    """Any thread may send, and one may receive. `marshal` is fast, and cannot make the supervisor import a class.

    On a socket that does not block, `send` keeps what does not fit for `flush`.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.is_open = True
        self._received = bytearray()
        self._unsent = bytearray()
        self._lock = threading.RLock()

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def send(self, *messages: ChildMessage | ParentMessage) -> None:
        """Raises `OSError` if the other process has ended."""
        data = marshal.dumps([(type(message).__name__, tuple(message)) for message in messages])
        with self._lock:
            self._unsent += _LENGTH.pack(len(data)) + data
            self.flush()

    def flush(self) -> None:
        with self._lock, suppress(BlockingIOError):
            while self._unsent:
                del self._unsent[: self.socket.send(self._unsent)]

    def receive(self) -> list[Any]:
        """Returns the next complete messages. Without any, a socket that does not block has been emptied."""
        while True:
            try:
                data = self.socket.recv(_READ_BYTES)
            except BlockingIOError:
                return []
            except OSError:
                data = b""
            self.is_open = bool(data)
            self._received += data

            # A socket that blocks must not wait for the rest of a large message.
            if (messages := self._take_messages()) or not data or self.socket.getblocking():
                return messages

    def close(self) -> None:
        with self._lock:
            self.is_open = False
            self.socket.close()

    def _take_messages(self) -> list[Any]:
        messages: list[Any] = []
        start = 0
        while (body := start + _LENGTH.size) <= len(self._received):
            end = body + _LENGTH.unpack_from(self._received, start)[0]
            if end > len(self._received):
                break
            for name, fields in marshal.loads(self._received[body:end]):
                # The constructor of a named tuple is written in Python, and would slow down each job.
                messages.append(tuple.__new__(_KINDS[name], fields))
            start = end
        del self._received[:start]
        return messages
