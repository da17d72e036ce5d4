"""The command on Windows, where a child cannot inherit a socket. Each process is a `TaskWorker` of its own."""

import multiprocessing
import sys
import threading
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from .._signals import stop_on_signals
from ..errors import MortarMQError
from ..message import log
from ..tasks import TaskWorker
from .arguments import Arguments, UsageError
from .child import create_worker, load_app, print_error
from .logs import configure_child_logging

_TICK = 0.1
_RESTART_PAUSE = 1.0


def run_unsupervised(arguments: Arguments) -> int:
    """Returns the exit status."""
    limits = (arguments.max_jobs, arguments.max_memory, arguments.exit_when_idle)
    if any(limits) or arguments.health_port is not None or arguments.dev:
        flags = "--dev, --exit-when-idle, --max-jobs, --max-memory and --health-port"
        return print_error(UsageError(f"{flags} need Linux or another Unix"))
    return _serve(arguments, None) if arguments.processes == 1 else _run_processes(arguments)


def _run_processes(arguments: Arguments) -> int:
    """A process that fails stops all, because its status cannot tell a crash from a mistake in the app.

    The processes stop when a pipe closes, which also covers the death of this one. A forwarded signal would be their
    second after a Ctrl-C, and so would end their jobs.
    """
    configure_child_logging()
    stopping = threading.Event()
    reader, writer = multiprocessing.Pipe(duplex=False)

    with stop_on_signals(stopping.set), reader, writer:
        processes = [_start(arguments, reader) for _ in range(arguments.processes)]
        while not stopping.is_set() and not _status(processes):
            time.sleep(_TICK)
            for index, process in enumerate(processes):
                if process.exitcode == 0 and not stopping.is_set():
                    log.error("worker %s ended with status 0, and is replaced", process.pid)
                    time.sleep(_RESTART_PAUSE)
                    processes[index] = _start(arguments, reader)

        writer.close()
        for process in processes:
            process.join()
    return _status(processes)


def _start(arguments: Arguments, pipe: Connection) -> BaseProcess:
    process = multiprocessing.get_context("spawn").Process(target=_run_process, args=(arguments, pipe))
    process.start()
    return process


def _status(processes: list[BaseProcess]) -> int:
    return next((process.exitcode for process in processes if process.exitcode), 0)


def _run_process(arguments: Arguments, pipe: Connection) -> None:
    sys.exit(_serve(arguments, pipe))


def _serve(arguments: Arguments, pipe: Connection | None) -> int:
    try:
        worker = create_worker(load_app(arguments.app), arguments, arguments.task)
        configure_child_logging()
        if pipe:
            threading.Thread(target=_stop_at_close, args=(worker, pipe), name="mortarmq", daemon=True).start()
        worker.run()
    except (UsageError, MortarMQError) as error:
        return print_error(error)
    return 0


def _stop_at_close(worker: TaskWorker, pipe: Connection) -> None:
    # Windows raises if the pipe is already closed.
    with suppress(OSError):
        pipe.poll(None)
    worker.stop()
