"""`worker --dev`: a process above the supervisor, which keeps a broker running and follows changes to the source."""

import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing

from ..._nodes import DEFAULT_URL, Nodes
from ..._signals import STOP_SIGNALS
from ..arguments import UsageError
from ..process import describe_end
from .broker import BrokerError, LocalBroker
from .sources import Sources

DEV_VARIABLE = "MORTARMQ_WORKER_DEV"
"""Marks the supervisor that a `Reloader` has started. Its value is the reloader's pid."""
_TICK = 0.1
_USAGE_STATUS = 2


def check_address(urls: list[str], origin: str) -> None:
    if any(url.replace("//localhost:", "//127.0.0.1:") != DEFAULT_URL for url in urls):
        raise UsageError(
            f"--dev works only with {DEFAULT_URL}, but {origin} names {','.join(urls)}; remove one of them"
        )


def end_with_reloader(reloader: int) -> None:
    """The broker stops with a killed reloader, so the supervisor could settle no job any more."""

    def watch() -> None:
        while os.getppid() == reloader:
            time.sleep(_TICK)
        os._exit(1)

    threading.Thread(target=watch, name="mortarmq", daemon=True).start()


class Reloader:
    """Runs the command line again as a worker, and starts a new one whenever that is outdated and has ended."""

    def __init__(self) -> None:
        self._broker = LocalBroker(_say)
        self._worker: subprocess.Popen[bytes] | None = None
        self._is_outdated = True
        self._has_signaled_worker = False
        self._has_source_changed = False
        self._is_stopping = False

    def run(self) -> int:
        """Returns the exit status."""
        for number in STOP_SIGNALS:
            signal.signal(number, self._on_signal)

        try:
            check_address(_configured_urls(), "MORTARMQ_URL")
            with closing(self._broker):
                return self._supervise(Sources())
        except (UsageError, BrokerError) as error:
            print(f"error: {error}", file=sys.stderr)
            return _USAGE_STATUS if isinstance(error, UsageError) else 1

    def _on_signal(self, number: int, _: object) -> None:
        if self._is_stopping:
            os._exit(128 + number)
        self._is_stopping = True

    def _supervise(self, sources: Sources) -> int:
        while self._worker or not self._is_stopping:
            # A new broker may have another project's data, without this worker's topics and schedules.
            self._is_outdated |= self._broker.ensure()
            if not self._is_stopping and (changed := sources.poll()):
                _say(f"{changed[0]} has changed; restarting")
                self._is_outdated = self._has_source_changed = True

            if self._worker:
                if (status := self._check_worker(self._worker)) is not None:
                    return status
            elif self._is_outdated and self._broker.is_up and not self._is_stopping:
                sources.remove_stale_bytecode()
                self._start_worker()
            time.sleep(_TICK)
        return 0

    def _start_worker(self) -> None:
        # In a session of its own, the worker does not get a terminal's Ctrl-C, which would be its second signal.
        variables = os.environ | {DEV_VARIABLE: str(os.getpid())}
        self._worker = subprocess.Popen([sys.executable, *sys.orig_argv[1:]], env=variables, start_new_session=True)
        self._is_outdated = self._has_signaled_worker = False

    def _check_worker(self, worker: subprocess.Popen[bytes]) -> int | None:
        """Returns an exit status if the command must end."""
        if (status := worker.poll()) is None:
            if (self._is_stopping or self._is_outdated) and not self._has_signaled_worker:
                self._has_signaled_worker = True
                worker.terminate()
            return None

        self._worker = None
        if self._is_stopping:
            # The signal kills a worker that has no handler yet.
            return max(status, 0)
        if status == _USAGE_STATUS and not self._has_source_changed:
            return status
        if not self._is_outdated:
            _say(f"the worker {describe_end(status)}; waiting for a change to the source")
        return None


def _configured_urls() -> list[str]:
    try:
        return Nodes(None, token="", auth=None, tls_ca="", timeout=1).urls
    except (ValueError, OSError) as error:
        raise UsageError(f"MORTARMQ_URL is not usable: {error}") from error


def _say(text: str) -> None:
    print(f"dev: {text}", file=sys.stderr, flush=True)
