"""Runs a worker in each of several processes."""

import multiprocessing
import sys
import threading
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from .._consumer.signals import stop_on_signals
from ..message import log

Serve = Callable[[Callable[[], object]], int]
"""Runs a worker until the function that it is given returns, and returns an exit status."""

_TICK = 0.1
_RESTART_PAUSE = 1.0


def supervise(count: int, serve: Serve) -> int:
    """Replaces a process that is killed. One that fails stops all, since its replacement would fail alike.

    The processes stop when a pipe closes, which also covers the death of this one. A forwarded signal would be their
    second after a Ctrl-C or a stop by systemd, and so would end their jobs.
    """
    stopping = threading.Event()
    reader, writer = multiprocessing.Pipe(duplex=False)

    with stop_on_signals(stopping.set), reader, writer:
        processes = [_start(serve, reader) for _ in range(count)]
        while not stopping.is_set() and not _status(processes):
            time.sleep(_TICK)
            for index, process in enumerate(processes):
                if process.exitcode is not None and process.exitcode <= 0 and not stopping.is_set():
                    log.error("worker %s ended with status %d, and is replaced", process.pid, process.exitcode)
                    time.sleep(_RESTART_PAUSE)
                    processes[index] = _start(serve, reader)

        writer.close()
        for process in processes:
            process.join()
    return _status(processes)


def _start(serve: Serve, pipe: Connection) -> BaseProcess:
    # A new interpreter imports the app itself, so that no connection or thread of the app is shared.
    process = multiprocessing.get_context("spawn").Process(target=_run, args=(serve, pipe))
    process.start()
    return process


def _run(serve: Serve, pipe: Connection) -> None:
    sys.exit(serve(lambda: pipe.poll(None)))


def _status(processes: list[BaseProcess]) -> int:
    return max(0, *(process.exitcode or 0 for process in processes))
