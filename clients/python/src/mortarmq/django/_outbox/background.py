"""Runs a sender for each database on a thread of its own, so that no request waits for the broker."""

import atexit
import threading
import time
from contextlib import suppress

from django.db import connections, router

from ..._fork import PerProcess
from ...message import log
from .. import _transactions
from .models import UnsentJob
from .sender import Sender, UnknownTaskError

_POLL_INTERVAL = 5.0
"""Finds the rows that other processes have left."""
_RETRY_INTERVAL = 1.0
_ROUND_MAX = 4.0
_PROBE_INTERVAL_MAX = 300.0
_FORGET_INTERVAL = 3600.0
_WARN_INTERVAL = 60.0
_EXIT_TIMEOUT = 5.0


class _Thread(threading.Thread):
    def __init__(self, alias: str) -> None:
        super().__init__(name="mortarmq", daemon=True)
        self.woken = threading.Event()
        self.expects_rows = False
        """Whether this process has a job in the database, which is therefore no replica."""
        self.is_stopping = False
        self._sender = Sender(alias)
        self._is_writable = False
        self._forget_at = 0.0
        self._warn_at: dict[str, float] = {}
        """By the subjects that are failing."""

    def run(self) -> None:
        probe_interval = _RETRY_INTERVAL
        while self.expects_rows or not self.is_stopping:
            is_last = self.is_stopping
            self.woken.clear()
            if self.expects_rows or self._probe():
                pause = self._send(is_last=is_last)
            else:
                pause = probe_interval = min(2 * probe_interval, _PROBE_INTERVAL_MAX)

            # As at the end of a request.
            with suppress(Exception):
                connections[self._sender.alias].close_if_unusable_or_obsolete()
            if is_last:
                return
            if not self.is_stopping:
                self.woken.wait(pause)

    def _probe(self) -> bool:
        """A database may lack the table, or be a replica that still shows the rows of jobs that were sent long ago."""
        if not self._is_writable:
            with suppress(Exception):
                if _transactions.has_table(connections[self._sender.alias]):
                    UnsentJob.objects.using(self._sender.alias).filter(position=0).update(error=None)
                    self._is_writable = True
        return self._is_writable

    def _send(self, *, is_last: bool) -> float:
        """Returns the time until the next round."""
        # A round must end even if rows keep coming, because only the next one retries a topic that has failed.
        deadline = time.monotonic() + _ROUND_MAX
        try:
            failures = {topic: error for (_, topic), error in self._sender.send(deadline).items()}
            if time.monotonic() >= deadline:
                self.woken.set()
            if not is_last:
                self._sender.refresh_remotes()
            if not failures and not is_last and time.monotonic() >= self._forget_at:
                has_more = self._sender.forget_ended()
                self._forget_at = 0.0 if has_more else time.monotonic() + _FORGET_INTERVAL
        except Exception as error:
            failures = {f"the database {self._sender.alias}": error}

        self._warn_of(failures)
        is_idle = all(isinstance(error, UnknownTaskError) for error in failures.values())
        return _POLL_INTERVAL if is_idle else _RETRY_INTERVAL

    def _warn_of(self, failures: dict[str, Exception]) -> None:
        now = time.monotonic()
        self._warn_at = {subject: at for subject, at in self._warn_at.items() if subject in failures}
        for subject, error in failures.items():
            # A process that has the task usually sends the job at once.
            first_at = now + _WARN_INTERVAL if isinstance(error, UnknownTaskError) else now
            if self._warn_at.setdefault(subject, first_at) <= now:
                self._warn_at[subject] = now + _WARN_INTERVAL
                log.warning("%s: jobs wait in the table %s: %s", subject, _transactions.TABLE, error)


_threads: PerProcess[dict[str, _Thread]] = PerProcess(dict)
"""By alias."""


def start_all(**_: object) -> None:
    """For a web process or a worker, which sends the rows of other processes too."""
    threads = _threads.get()
    for alias in connections:
        if alias not in threads and router.allow_migrate_model(alias, UnsentJob):
            _start(alias)


def expect_rows(alias: str) -> None:
    if (thread := _start(alias)) and not thread.expects_rows:
        thread.expects_rows = True
        thread.woken.set()


def wake(alias: str) -> None:
    if thread := _start(alias):
        thread.expects_rows = True
        thread.woken.set()


def _start(alias: str) -> _Thread | None:
    if _transactions.is_testing():
        return None

    threads = _threads.get()
    if alias not in threads and threads.setdefault(alias, thread := _Thread(alias)) is thread:
        # Python starts no thread while it exits. Another process then sends the rows.
        with suppress(RuntimeError):
            thread.start()
    return threads[alias]


@atexit.register
def stop() -> None:
    """Gives the senders a last round, because a command may exit right after its commit."""
    threads = _threads.get()
    stopping = [threads.pop(alias) for alias in list(threads)]
    for thread in stopping:
        thread.is_stopping = True
        thread.woken.set()

    deadline = time.monotonic() + _EXIT_TIMEOUT
    for thread in filter(_Thread.is_alive, stopping):
        thread.join(max(deadline - time.monotonic(), 0))
