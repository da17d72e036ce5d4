"""A child of the supervisor. It imports the app and runs jobs, but asks the broker for none."""

import importlib
import io
import json
import os
import select
import signal
import socket
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import FunctionType
from typing import NoReturn

from .._dispatcher.protocol import Declaration, TaskInfo
from .._dispatcher.requests import Settled
from .._signals import STOP_SIGNALS, reset_in_children
from ..client import Client
from ..errors import MortarMQError
from ..message import log
from ..tasks import App, TaskWorker, _django
from ..tasks._declaration import declaration_of
from ..tasks._definition import Definition
from ..tasks._failure import summarize
from ..tasks._runner.execution import current_programs
from ..tasks._runner.programs import track_programs
from ..tasks._runner.runner import Runner
from ..tasks._waiting import Wait
from .arguments import Arguments, UsageError
from .channel import Channel, ChildMessage, Exit, Failed, Hello, Log, Orders, Settings
from .dev import check_address
from .logs import configure_child_logging
from .relay import serve_relay
from .system import end_with_parent
from .telemetry import Telemetry

_HEARTBEAT_INTERVAL = 0.25


def run_child(arguments: Arguments, encoded_orders: str) -> int:
    """Returns its exit status."""
    orders: Orders = json.loads(encoded_orders)
    end_with_parent(orders["parent"])
    # The originals stay open, so that the supervisor sees the channel close when this process ends.
    sockets = [socket.socket(fileno=os.dup(descriptor)) for descriptor in orders["sockets"]]
    for descriptor in orders["sockets"]:
        os.set_inheritable(descriptor, False)

    # A kill would lose what a job has printed into a buffer.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    track_programs(current_programs)
    _ignore_stop_signals()
    try:
        with reset_in_children(_restore_stop_signals):
            app = load_app(arguments.app)
            _ignore_stop_signals()
            if arguments.dev:
                check_address(app.client._nodes.urls, "the app's client")
            if orders["is_relay"]:
                serve_relay(app.client, sockets)
            else:
                tasks = create_worker(app, arguments, orders["tasks"] or arguments.task)._tasks
                _serve(app, arguments, tasks, Channel(sockets[0]), orders)
    except (UsageError, MortarMQError) as error:
        return print_error(error)
    finally:
        for connection in sockets:
            connection.close()
    return 0


def print_error(error: Exception) -> int:
    """Returns the exit status."""
    print(f"error: {error}", file=sys.stderr)
    return 2 if isinstance(error, UsageError) else 1


def _serve(app: App, arguments: Arguments, tasks: Sequence[Definition], channel: Channel, orders: Orders) -> None:
    def report(*messages: ChildMessage) -> None:
        try:
            channel.send(*messages)
        except OSError:
            _exit_now()

    def fail(error: BaseException) -> None:
        report(Failed(str(error) if isinstance(error, MortarMQError) else summarize(error)))

    client = app.client
    configure_child_logging()
    declaration = declaration_of(app._registry, tasks, entry=arguments.app.partition(":")[0])
    runner = Runner(app._registry, tasks, report, fail)
    # A replacement makes no request, so that an outage cannot fail it.
    if orders["tasks"] is None:
        with client._nodes.outage.enabled():
            runner.check_broker()

    client._nodes.has_connected = True
    runner.hooks.start()
    _django.start_senders()
    settings = _settings(
        client,
        runner.served,
        declaration,
        has_log_handlers=configure_child_logging(),
        has_stop_hooks=bool(app._registry.stop_hooks),
    )
    report(Hello(json.dumps(settings)))
    Wait.warns_outside_jobs = True
    telemetry = Telemetry(client, report)

    def follow_commands() -> None:
        with _exiting_on_error():
            _follow_commands(runner, telemetry, channel)
            telemetry.flush()
            runner.end_threads()

    if arguments.concurrency > 1:
        follow_commands()
    else:
        # As in an ordinary program, the only job runs on the main thread, where the import and the hooks have run.
        runner.is_lent_thread_idle = True
        threading.Thread(target=follow_commands, name="mortarmq", daemon=True).start()
        with _exiting_on_error():
            runner.serve()
    runner.close()


@contextmanager
def _exiting_on_error() -> Iterator[None]:
    try:
        yield
    except BaseException:
        traceback.print_exc()
        _exit_now()


def _follow_commands(runner: Runner, telemetry: Telemetry, channel: Channel) -> None:
    heartbeat_at = 0.0
    while True:
        if (now := time.monotonic()) >= heartbeat_at:
            heartbeat_at = now + _HEARTBEAT_INTERVAL
            runner.send_heartbeat()
        if not select.select([channel.socket], [], [], heartbeat_at - now)[0]:
            continue

        for command in channel.receive():
            if isinstance(command, Exit):
                return
            if isinstance(command, (Log, Settled)):
                telemetry.add(command)
            else:
                runner.handle(command)
        if not channel.is_open:
            _exit_now()


def _exit_now() -> NoReturn:
    """Without a supervisor, nobody renews the leases of the running jobs."""
    os._exit(1)


def _settings(
    client: Client, tasks: Sequence[TaskInfo], declaration: Declaration, *, has_log_handlers: bool, has_stop_hooks: bool
) -> Settings:
    nodes = client._nodes
    uses_tls = any(url.startswith("https:") for url in nodes.urls)
    ca = nodes.tls_ca if uses_tls else None
    return Settings(
        tasks=list(tasks),
        declaration=declaration,
        urls=nodes.urls,
        headers=nodes.headers,
        timeout=nodes.timeout,
        tls_ca=None if not ca or isinstance(ca, ssl.SSLContext) else os.path.abspath(os.path.expanduser(ca)),
        needs_relay=uses_tls and (isinstance(ca, ssl.SSLContext) or _default_trust() != _TRUST_BEFORE_APP),
        log_level=log.getEffectiveLevel(),
        has_log_handlers=has_log_handlers,
        has_stop_hooks=has_stop_hooks,
        has_tracing=client._tracing is not None,
    )


def _default_trust() -> object:
    """An app can change it by setting `SSL_CERT_FILE`, or with a package such as truststore."""
    return ssl.get_default_verify_paths(), ssl.SSLContext, ssl.create_default_context


def _ignore_stop_signals() -> None:
    """systemd signals every process of a service, but only the supervisor may stop this one.

    `SIG_IGN` would also apply to the programs that a job starts.
    """
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def _restore_stop_signals() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def create_worker(app: App, arguments: Arguments, tasks: list[str] | None) -> TaskWorker:
    """It selects the tasks, and checks them and the options."""
    try:
        return TaskWorker(app, tasks=tasks, concurrency=arguments.concurrency, grace=arguments.grace)
    except (TypeError, ValueError) as error:
        raise UsageError(error) from error


def load_app(target: str) -> App:
    module_name, _, name = target.partition(":")
    if not module_name or module_name.startswith(".") or module_name.endswith(".py") or "/" in module_name:
        raise UsageError(f"expected a module and a name, such as shop.tasks:app, not {target!r}")

    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        # A failed import inside the module needs its stack trace.
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise
        raise UsageError(f"{error}; run this in the project's directory, or set PYTHONPATH") from error

    found = getattr(module, name or "app", None)
    app = found() if isinstance(found, FunctionType) else found
    if not isinstance(app, App):
        raise UsageError(f"{module_name}:{name or 'app'} is not a mortarmq.tasks.App, or a function that returns one")
    return app


_TRUST_BEFORE_APP = _default_trust()
