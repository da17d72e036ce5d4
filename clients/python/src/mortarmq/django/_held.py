"""Holds jobs in memory until their transactions have committed."""

import functools
import threading
from collections.abc import Callable, Sequence
from weakref import WeakValueDictionary

from django.db import connections

from .._consumer import TRANSIENT
from ..message import Message, log
from . import _savepoints

_held: WeakValueDictionary[str | None, "_HeldJob"] = WeakValueDictionary()
"""By result id. Django does not report a rollback, but it drops the callbacks, which have the only other references."""


def open_transactions(option: bool | str) -> list[str]:
    """The aliases of the databases in a transaction on this thread, among those that the option `on_commit` selects."""
    return [
        it.alias
        for it in connections.all(initialized_only=True)
        if option in (True, it.alias) and (it.in_atomic_block or (it.connection and not it.get_autocommit()))
    ]


def hold(message: Message, aliases: Sequence[str], send: Callable[[], object]) -> None:
    """Calls `send` once all these databases have committed. A rollback in any of them drops the job."""
    job = _held[message.id] = _HeldJob(message, aliases, send)
    for alias in aliases:
        _savepoints.on_commit(alias, functools.partial(job.record_commit, alias))


def find(result_id: str) -> Message | None:
    job = _held.get(result_id)
    return job.message if job else None


class _HeldJob:
    def __init__(self, message: Message, aliases: Sequence[str], send: Callable[[], object]) -> None:
        self.message = message
        self.uncommitted = set(aliases)
        self.thread = threading.get_ident()
        self.error: Exception | None = None
        """The last failure among this job and the earlier ones of its commit."""
        self._send = send

    def record_commit(self, alias: str) -> None:
        if alias not in self.uncommitted:
            return
        self.uncommitted.remove(alias)
        if self.uncommitted:
            return

        try:
            self._try_to_send()
        finally:
            del _held[self.message.id]

        # An exception makes Django skip the remaining callbacks, so only the last job of the commit raises it.
        if self.error:
            if not (following := _next_of_commit(alias)):
                raise self.error
            following.error = self.error

    def _try_to_send(self) -> None:
        # In an outage, each job would hold up the request for the client's whole timeout.
        if not isinstance(self.error, TRANSIENT):
            try:
                self._send()
                return
            except Exception as error:
                self.error = error

        task = self.message.json()["task"]
        log.error(
            "%s: the job %s may be lost, though its transaction has committed: %s", task, self.message.id, self.error
        )


def _next_of_commit(alias: str) -> _HeldJob | None:
    # Other threads change the dictionary, and `valuerefs` copies it in one step.
    jobs = filter(None, (reference() for reference in _held.valuerefs()))
    return next((it for it in jobs if it.thread == threading.get_ident() and it.uncommitted == {alias}), None)
