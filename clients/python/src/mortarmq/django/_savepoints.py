"""Callbacks for a commit that a manual `savepoint_rollback` drops too.

Django stores each callback with the savepoints of its `atomic` blocks, and drops it at a rollback to one of them. It
does not record a manual savepoint, but any savepoint that is older than a callback must drop it.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from django.db import connections


def on_commit(alias: str, callback: Callable[[], object]) -> None:
    """Needs an open `atomic` block."""
    connection: Any = connections[alias]
    connection.on_commit(callback)
    if not isinstance(order := vars(connection).get("mortarmq_savepoints"), _Order):
        order = connection.savepoint = connection.mortarmq_savepoints = _Order(connection)

    _, *rest = connection.run_on_commit[-1]
    connection.run_on_commit[-1] = (_OlderSavepoints(order.positions, order.count), *rest)


class _Order:
    """Wraps a connection's `savepoint`. The ids give no order, because `clean_savepoints` resets their counter."""

    def __init__(self, connection: Any) -> None:
        self.count = 0
        self.positions: dict[str, int] = {}
        """By id. A savepoint that is missing is older than every waiting callback."""
        self._connection = connection
        self._savepoint: Callable[[], str] = connection.savepoint

    def __call__(self) -> str:
        if not self._connection.run_on_commit:
            self.positions.clear()
        savepoint = self._savepoint()
        self.count += 1
        self.positions[savepoint] = self.count
        return savepoint


class _OlderSavepoints(NamedTuple):
    positions: dict[str, int]
    newest: int

    def __contains__(self, savepoint: Any) -> bool:
        return self.positions.get(savepoint, 0) <= self.newest
