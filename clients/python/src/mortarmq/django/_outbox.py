"""Stores the backend's jobs in the outbox table."""

import json
from collections.abc import Callable
from dataclasses import replace
from time import monotonic, sleep

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction

from .._database import outbox
from ..message import Message
from . import _savepoints

_RELAY_WAIT_S = 10


class Outbox:
    def __init__(self, alias: str, table: str) -> None:
        if connections[alias].vendor != "postgresql":
            database = f"the database {alias!r} is {connections[alias].display_name}"
            raise ImproperlyConfigured(f"outbox in TASKS needs PostgreSQL, and {database}; use on_commit instead")
        try:
            self._quoted_table = outbox.quote_table(table)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"outbox_table in TASKS: {error}") from error
        self.alias = alias

    def insert(self, result_id: str, row: outbox.Row, on_commit: Callable[[], object]) -> None:
        """Joins the open transaction, or commits one of its own."""
        parameters = {**row.parameters, "message_id": result_id}
        connection = connections[self.alias]
        with transaction.atomic(self.alias, savepoint=False):
            outbox.insert(connection, replace(row, table=self._quoted_table, parameters=parameters))
            _savepoints.on_commit(self.alias, on_commit)

    def wait_for_relay(self, result_id: str) -> None:
        """Gives a row some time to leave. Inside a transaction, it may be uncommitted, or stay visible."""
        deadline = monotonic() + _RELAY_WAIT_S
        while not connections[self.alias].in_atomic_block and monotonic() < deadline and self.find(result_id):
            sleep(0.05)

    def find(self, result_id: str) -> Message | None:
        """The relay deletes a row only after the broker has stored it."""
        table = self._quoted_table.replace("%", "%%")
        statement = f"SELECT topic, value, CAST(headers AS text), priority FROM {table} WHERE message_id = %s"
        with connections[self.alias].cursor() as cursor:
            cursor.execute(statement, [result_id])
            if not (row := cursor.fetchone()):
                return None

        topic, value, headers, priority = row
        return Message(bytes(value), topic=topic, headers=json.loads(headers), priority=priority, id=result_id)
