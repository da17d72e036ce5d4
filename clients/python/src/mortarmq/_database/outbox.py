"""Inserts a message into the outbox table. It imports no database library that the application has not imported."""

import re
import sys
import uuid
from binascii import a2b_base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from .._durations import Duration
from .._retry import encode_json
from ..message import TOPIC_NAME, Outgoing, check_str, encode_batch, handled

DEFAULT_TABLE = "mortarmq_outbox"

add_span_context: Callable[[dict[str, Any]], dict[str, Any]] | None = None
"""`OpenTelemetry` sets this, because an insert has no client whose `tracing` it could use."""


@dataclass(frozen=True, slots=True)
class Row:
    """A valid row. An insert that violated a constraint would abort the application's transaction."""

    table: str
    """As SQL."""
    message_id: str
    """The client chooses it, so that the application needs no privilege but `INSERT`."""
    parameters: Mapping[str, object]

    def statement(self, table: str, placeholder: str) -> str:
        values = _VALUES.format_map({name: placeholder.format(name) for name in self.parameters})
        return f"INSERT INTO {table} (message_id, topic, key, value, headers, priority, run_at) VALUES ({values})"

    @property
    def percent_statement(self) -> str:
        return self.statement(self.table.replace("%", "%%"), "%({})s")


def encode_row(
    topic: str,
    value: object,
    *,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    priority: int | None = None,
    delay: Duration | None = None,
    table: str = DEFAULT_TABLE,
) -> Row:
    check_str("topic", topic)
    if not TOPIC_NAME.fullmatch(topic):
        raise ValueError(f"{topic!r} is not the name of a topic")
    if key is not None:
        _encode_text("key", key)
    if priority is not None and (
        isinstance(priority, bool) or not isinstance(priority, int) or not 0 <= priority < 256
    ):
        raise ValueError(f"priority must be an integer from 0 to 255, not {priority!r}")

    fields: dict[str, Any] = encode_batch([Outgoing(value, key=key, headers=headers, delay=delay)])[0]
    if add_span_context:
        fields = add_span_context(fields)
    for name, text in fields.get("headers", {}).items():
        _encode_text("the name of a header", name)
        _encode_text(f"the header {name!r}", text)
        if name == "message-id" and (parent := handled.get()) and parent.headers.get(name) == text:
            raise ValueError("omit the handled message's header message-id, or the new message would pass for a repeat")

    payload = fields["payload"]
    data = a2b_base64(payload) if "payload_encoding" in fields else encode_json(payload).encode()
    check_limits(fields, len(data))

    message_id = str(uuid.uuid4())
    parameters = {
        "message_id": message_id,
        "topic": topic,
        "key": key or None,
        "value": data,
        "headers": encode_json(fields.get("headers", {})),
        "priority": priority or 0,
        "delay_ms": fields.get("delay_ms"),
    }
    return Row(quote_table(table), message_id, parameters)


def check_limits(fields: Mapping[str, Any], size: int) -> None:
    """Takes an encoded message and the size of its value, and raises if no broker would accept it."""
    key = fields.get("key", "")
    if len(a2b_base64(key) if "key_encoding" in fields else key) > _KEY_BYTES_MAX:
        raise ValueError(f"key must have at most {_KEY_BYTES_MAX} bytes")
    if "idempotency_key" in fields and not 1 <= len(fields["idempotency_key"].encode()) <= _KEY_BYTES_MAX:
        raise ValueError(f"idempotency_key must have 1 to {_KEY_BYTES_MAX} bytes")
    if not 0 <= (delay_ms := fields.get("delay_ms", 0)) <= _DELAY_MAX_MS:
        raise ValueError(f"delay must be from 0 seconds to 100 years, not {delay_ms / 1000:.13g}")
    if not 1 <= size <= _VALUE_BYTES_MAX:
        raise ValueError(f"the value must have 1 to {_VALUE_BYTES_MAX} bytes, not {size}")


def quote_table(table: str) -> str:
    """Accepts the same names as the relay's `--table`."""
    check_str("table", table)
    parts = table.split(".")
    if len(parts) > 2 or not all(_IDENTIFIER.fullmatch(it) and len(it.encode()) <= _NAME_BYTES_MAX for it in parts):
        raise ValueError(f"table must be NAME or SCHEMA.NAME, each of 1 to 63 bytes and without quotes, not {table!r}")
    return ".".join(f'"{part}"' for part in parts)


def insert(connection: Any, row: Row) -> str:
    """Returns the row's `message_id`."""
    if _is_instance(connection, "psycopg", "Connection"):
        _check_transaction(connection, "`with connection.transaction()`")
        # The connection's own class of cursors may use other placeholders.
        with sys.modules["psycopg"].Cursor(connection) as cursor:
            cursor.execute(row.percent_statement, row.parameters, prepare=False)
    elif _is_instance(connection, "sqlalchemy.orm", "Session", "scoped_session"):
        _insert_with_sqlalchemy(connection.connection(), row)
    elif _is_instance(connection, "sqlalchemy", "Connection"):
        _insert_with_sqlalchemy(connection, row)
    elif _is_django(connection):
        _insert_with_django(connection, row)
    elif _is_instance(connection, "psycopg", "AsyncConnection") or _is_async_sqlalchemy(connection):
        raise TypeError("the connection is for asyncio; use async_enqueue, or a task's aenqueue")
    else:
        raise TypeError(_describe_unsupported(connection))
    return row.message_id


async def async_insert(connection: Any, row: Row) -> str:
    """As `insert`, for asyncio."""
    if _is_instance(connection, "psycopg", "AsyncConnection"):
        _check_transaction(connection, "`async with connection.transaction()`")
        async with sys.modules["psycopg"].AsyncCursor(connection) as cursor:
            await cursor.execute(row.percent_statement, row.parameters, prepare=False)
    elif _is_async_sqlalchemy(connection):
        # A scoped session returns the current session when it is called.
        await (connection() if callable(connection) else connection).run_sync(insert, row)
    else:
        raise TypeError(_describe_unsupported(connection, "psycopg or SQLAlchemy for asyncio"))
    return row.message_id


def _insert_with_sqlalchemy(connection: Any, row: Row) -> None:
    _check_postgres(connection.dialect.name)
    _check_transaction(connection.connection.dbapi_connection, "an isolation level other than AUTOCOMMIT")
    statement = row.statement(row.table.replace(":", "\\:"), ":{}")
    connection.execute(sys.modules["sqlalchemy"].text(statement), row.parameters)


def _insert_with_django(connection: Any, row: Row) -> None:
    _check_postgres(connection.vendor)
    with connection.cursor() as cursor:
        _check_transaction(connection.connection, "`transaction.atomic()`")
        cursor.execute(row.percent_statement, row.parameters)


def _check_postgres(vendor: str) -> None:
    if vendor != "postgresql":
        raise TypeError(f"the outbox needs PostgreSQL, not {vendor}")


def _check_transaction(driver: Any, remedy: str) -> None:
    """Without autocommit, the insert itself begins a transaction."""
    status = getattr(getattr(driver, "info", None), "transaction_status", _IDLE)
    if getattr(driver, "autocommit", False) and status == _IDLE:
        raise RuntimeError(f"the connection is outside a transaction, so the message would commit alone; use {remedy}")


def _is_django(connection: object) -> bool:
    is_proxy = _is_instance(connection, "django.utils.connection", "ConnectionProxy")
    return is_proxy or _is_instance(connection, "django.db.backends.base.base", "BaseDatabaseWrapper")


def _is_async_sqlalchemy(connection: object) -> bool:
    return _is_instance(connection, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession", "async_scoped_session")


def _is_instance(value: object, module: str, *classes: str) -> bool:
    return module in sys.modules and isinstance(value, tuple(getattr(sys.modules[module], name) for name in classes))


def _describe_unsupported(connection: object, libraries: str = "psycopg, SQLAlchemy or Django") -> str:
    # A str may be a URL with a password, so only the type is shown.
    return f"pass the connection of your transaction, from {libraries}, not {type(connection).__name__}"


def _encode_text(subject: str, text: str) -> bytes:
    check_str(subject, text)
    if _UNSTORABLE.search(text):
        raise ValueError(f"{subject} has a NUL or a surrogate, which PostgreSQL cannot store")
    return text.encode()


# Strings pass through `text`, because some drivers would encode them again as a `uuid` or as `jsonb`.
_VALUES = (
    "CAST(CAST({message_id} AS text) AS uuid), {topic}, {key}, {value}, CAST(CAST({headers} AS text) AS jsonb), "
    "{priority}, clock_timestamp() + CAST({delay_ms} AS bigint) * interval '1 millisecond'"
)
_IDENTIFIER = re.compile('[^"\x00-\x1f\x7f-\x9f]+')
_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
_IDLE = 0
"""The transaction status of libpq outside a transaction."""
_NAME_BYTES_MAX = 63
_KEY_BYTES_MAX = 255
_VALUE_BYTES_MAX = 2**20
_DELAY_MAX_MS = 100 * 365 * 86_400_000
