"""The worker command."""

import argparse
import functools
import importlib
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType

from ..errors import MortarMQError
from ..message import log
from ..tasks import App, TaskWorker
from ..tasks.worker import CONCURRENCY, GRACE
from .processes import supervise

_EXIT_TIME_MIN = 1.0
"""The time for a normal exit, even if the grace period is over."""


class _UsageError(Exception):
    pass


def main() -> int:
    arguments = _parser().parse_args()
    if arguments.processes == 1:
        return _serve(arguments, None)

    _configure_logging()
    return supervise(arguments.processes, functools.partial(_serve, arguments))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m mortarmq")
    summary = "Run the jobs of an app. SIGTERM or SIGINT finishes the running ones and exits."
    add = parser.add_subparsers(required=True).add_parser("worker", help=summary, description=summary).add_argument

    add("app", metavar="MODULE:NAME", help="an App, or a function that returns one; NAME defaults to `app`")
    add("--task", action="append", metavar="NAME", help="serve only this task; can be repeated")
    add("--concurrency", type=_count, metavar="N", help=f"jobs at once per process ({CONCURRENCY}, or 1 with several)")
    add("--processes", type=_count, default=1, metavar="N", help="processes, for CPU-bound tasks (%(default)s)")
    add("--grace", type=float, default=GRACE, metavar="SECONDS", help="time for jobs to finish at a stop (%(default)s)")
    return parser


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a number of at least 1, not {text!r}")
    return int(text)


def _serve(arguments: argparse.Namespace, wait_for_stop: Callable[[], object] | None) -> int:
    """Runs one worker, and returns its exit status. It also stops when `wait_for_stop` returns."""
    try:
        worker = _load_worker(arguments)
        _configure_logging()
        if wait_for_stop:
            threading.Thread(target=_stop_after, args=(worker, wait_for_stop), daemon=True).start()
        _run(worker)
    except (_UsageError, MortarMQError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2 if isinstance(error, _UsageError) else 1
    return 0


def _run(worker: TaskWorker) -> None:
    """Also limits the exit, at which Python waits for every thread that a job has started, as with `to_thread`."""
    status = 1
    try:
        worker.run()
        status = 0
    finally:
        delay = max(worker._grace_ends_at - time.monotonic(), _EXIT_TIME_MIN)
        timer = threading.Timer(min(delay, threading.TIMEOUT_MAX), _exit_now, (status,))
        timer.daemon = True
        timer.start()


def _exit_now(status: int) -> None:
    log.warning("worker %d exits without waiting for its threads, because the grace period is over", os.getpid())
    with suppress(Exception):
        sys.stdout.flush()
    os._exit(status)


def _stop_after(worker: TaskWorker, wait: Callable[[], object]) -> None:
    wait()
    worker.stop()


def _load_worker(arguments: argparse.Namespace) -> TaskWorker:
    app = _load_app(arguments.app)
    # Computing threads share one core, so one process must not lease the jobs that another could run.
    concurrency = arguments.concurrency or (CONCURRENCY if arguments.processes == 1 else 1)
    try:
        return TaskWorker(app, tasks=arguments.task, concurrency=concurrency, grace=arguments.grace)
    except (TypeError, ValueError) as error:
        raise _UsageError(error) from error


def _load_app(target: str) -> App:
    module_name, _, name = target.partition(":")
    if not module_name or module_name.startswith(".") or module_name.endswith(".py") or "/" in module_name:
        raise _UsageError(f"expected a module and a name, such as shop.tasks:app, not {target!r}")

    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        # A failed import inside the module needs its stack trace.
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise
        raise _UsageError(f"{error}; run this in the project's directory, or set PYTHONPATH") from error

    found = getattr(module, name or "app", None)
    app = found() if isinstance(found, FunctionType) else found
    if not isinstance(app, App):
        raise _UsageError(f"{module_name}:{name or 'app'} is not a mortarmq.tasks.App, or a function that returns one")
    return app


def _configure_logging() -> None:
    """Runs after the import of the app, and keeps the handlers and the level that the app has set for the logger."""
    if not log.hasHandlers():
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)
    # `logging.config.dictConfig` disables existing loggers by default.
    log.disabled = False
