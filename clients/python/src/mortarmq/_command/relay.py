"""Sends the supervisor's requests from a child that runs no job.

It is used only if the app has its own SSL context, whose keys and settings cannot be copied to the supervisor.
The app is then imported by two processes at once.
"""

import os
import queue
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing.connection import Connection

from .._http import HttpRequest, Response, Timeouts, Transport, TransportError
from ..client import Client

CONNECTIONS = 7
"""One for each of the three lanes, one for each kind of retry, and one for the declarations."""


class RelayTransport(Transport):
    def __init__(self, sockets: Sequence[socket.socket]) -> None:
        self._idle: queue.SimpleQueue[Connection] = queue.SimpleQueue()
        for connection in sockets:
            self._idle.put(Connection(connection.detach()))

    def send(self, request: HttpRequest, timeouts: Timeouts) -> Response | TransportError:
        connection = self._idle.get()
        try:
            connection.send((request, timeouts))
            result: Response | TransportError = connection.recv()
            return result
        except OSError, EOFError:
            return TransportError("the process that sends the requests has ended")
        finally:
            self._idle.put(connection)


def serve_relay(client: Client, sockets: Sequence[socket.socket]) -> None:
    """Returns when the supervisor has ended."""
    threads = [threading.Thread(target=_relay, args=(client, it), name="mortarmq", daemon=True) for it in sockets]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def _relay(client: Client, source: socket.socket) -> None:
    with Connection(os.dup(source.fileno())) as connection, suppress(OSError, EOFError):
        while True:
            connection.send(client._http.send(*connection.recv()))
