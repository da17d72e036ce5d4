"""The configuration that Django finds for the entry `mortarmq.django` in `INSTALLED_APPS`."""

from typing import Any

from django.apps import AppConfig
from django.core.signals import request_started
from django.db import connections
from django.db.backends.signals import connection_created

from ._transactions import has_table, opened


class MortarMQConfig(AppConfig):
    # Celery and others import the module `tasks` of every app, and that of `mortarmq.django` needs Django's tasks.
    name = "mortarmq.django._outbox"
    label = "mortarmq"
    verbose_name = "MortarMQ"

    def ready(self) -> None:
        from ._outbox import background

        # A server may fork after this call, so each process starts its senders with its first request.
        request_started.connect(background.start_all)
        connection_created.connect(_adopt)
        for connection in connections.all(initialized_only=True):
            _adopt(connection)


def _adopt(connection: Any, **_: object) -> None:
    opened.add(connection)
    _lock_sqlite_at_begin(connection)


def _lock_sqlite_at_begin(connection: Any) -> None:
    """Makes a transaction wait for the senders, which write in the background.

    After a plain `BEGIN` and a read, SQLite does not wait for the write lock, and fails with "database is locked".
    """

    def begin() -> None:
        connection.cursor().execute("BEGIN IMMEDIATE" if has_table(connection) else "BEGIN")

    if connection.vendor == "sqlite" and not connection.settings_dict["OPTIONS"].get("transaction_mode"):
        # Django has the option `transaction_mode` only from 5.1 on.
        connection._start_transaction_under_autocommit = begin
