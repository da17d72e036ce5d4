"""Reads the messages of the supervisor's children."""

import select
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from .._dispatcher.local import TICK
from .process import Child


class Inbox:
    """The `Gate` of the settle lane, which thus learns of a finished job without the help of another thread.

    The main thread reads at each tick, because that lane may be busy with a request. Both read inside the monitor.
    """

    def __init__(self, children: Sequence[Child], handle: Callable[[Child, Any], None]) -> None:
        self._children = children
        self._handle = handle
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_writer.setblocking(False)
        self._ready: list[Child] = []

    def read(self, child: Child) -> bool:
        """Also sends what has not fit into its socket. Returns whether there were any messages."""
        if not child.channel.is_open:
            return False
        if child.channel.has_unsent:
            with suppress(OSError):
                child.channel.flush()

        messages = child.channel.receive()
        for message in messages:
            self._handle(child, message)
        if not child.channel.is_open:
            child.runner.jobs_left = 0
        return bool(messages)

    def open(self) -> None:
        with suppress(BlockingIOError):
            self._wake_writer.send(b"\0")

    def wait(self, timeout: float | None) -> None:
        """Returns after a tick at the latest, because the children may have changed."""
        # This runs outside the monitor, beside the main thread. It thus reads no child, and leaves that to `collect`.
        assert not self._ready, "only the settle lane waits here, and it collects after each wait"
        poll = select.poll()
        poll.register(self._wake_reader, select.POLLIN)
        children = {}
        for child in list(self._children):
            if child.channel.is_open and (descriptor := child.channel.socket.fileno()) >= 0:
                children[descriptor] = child
                poll.register(descriptor, select.POLLIN | (select.POLLOUT if child.channel.has_unsent else 0))

        for descriptor, _ in poll.poll(1000 * min(timeout or TICK, TICK)):
            if descriptor in children:
                self._ready.append(children[descriptor])
            else:
                self._wake_reader.recv(4096)

    def collect(self) -> None:
        while self._ready:
            self.read(self._ready.pop())
