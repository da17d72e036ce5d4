"""The inserts into the outbox table, with the PostgreSQL server that `PGHOST` names."""

import asyncio
import json
import os
import subprocess
import uuid
from contextlib import AsyncExitStack, ExitStack, closing
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
import sqlalchemy
from opentelemetry.sdk.trace import TracerProvider
from psycopg_pool import ConnectionPool
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from mortarmq import Client
from mortarmq.otel import OpenTelemetry
from mortarmq.postgres import async_enqueue, enqueue, idempotent
from mortarmq.tasks import App, DirectoryStore

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
# Each library gives some of these characters a meaning.
TABLE = "Out %s :box $1"


class Database:
    """A schema of its own, with the default table and `TABLE`."""

    def __init__(self, stack):
        schema = f"s{uuid.uuid4().hex}"
        self.options = {"options": f"-csearch_path={schema}"}
        self.stack = stack
        self.observer = self.connect(autocommit=True)
        self.observer.execute(f"CREATE SCHEMA {schema}")
        for table in ("mortarmq_outbox", TABLE):
            command = [os.environ["MORTARMQ_BINARY"], "outbox", "schema", "--table", table]
            self.observer.execute(subprocess.check_output(command))

    def connect(self, **options):
        return self.stack.enter_context(psycopg.connect(**self.options, **options))

    def engine(self, **options):
        engine = sqlalchemy.create_engine("postgresql+psycopg://", connect_args=self.options, **options)
        self.stack.callback(engine.dispose)
        return engine

    def select(self, columns, table="mortarmq_outbox"):
        return self.observer.execute(f'SELECT {columns} FROM "{table}" ORDER BY id').fetchall()


@pytest.fixture
def database():
    with ExitStack() as stack:
        yield Database(stack)


@pytest.fixture
def resize(app):
    @app.task(max_priority=2)
    def resize(width: int) -> None: ...

    return resize


def test_values_are_encoded_as_by_publish(database, mortarmq_client):
    values = [b"\x00\xff", "é", {"a": [1.5, "é\x00"]}, None, 0]
    mortarmq_client.create_topic("t", partitions=1)
    mortarmq_client.publish_batch("t", values)
    with database.connect() as db:
        ids = [enqueue(db, "t", value) for value in values]

    published = [message.value for message in mortarmq_client.peek("t")]
    assert database.select("message_id::text, value") == list(zip(ids, published, strict=True))
    assert database.select("key, headers, priority, run_at") == [(None, {}, 0, None)] * len(values)


@pytest.mark.parametrize("kind", ["psycopg", "raw cursors", "connection", "session", "scoped session"])
def test_job_commits_with_the_transaction(database, app, resize, kind):
    db = {
        "psycopg": database.connect,
        "raw cursors": lambda: database.connect(cursor_factory=psycopg.RawCursor),
        "connection": lambda: database.engine().connect(),
        "session": lambda: Session(database.engine()),
        "scoped session": lambda: scoped_session(sessionmaker(database.engine())),
    }[kind]()
    due = datetime.now(UTC) + timedelta(hours=1)
    enqueuer = resize.options(key="k").options(connection=db, table=TABLE, priority=2, run_at=due)

    enqueuer.enqueue(1)
    db.rollback()
    message_id = enqueuer.enqueue(width=2)
    assert database.select("id", TABLE) == []
    db.commit()
    db.close()

    ((*row, run_at),) = database.select("message_id::text, topic, key, value, headers, priority, run_at", TABLE)
    assert row == [message_id, "resize", "k", b'{"width":2}', {"mortarmq-distinct": "resize"}, 2]
    assert due <= run_at < due + timedelta(seconds=30)
    assert app.client.get_topic("resize")["preset"] == "jobs"
    assert app.client.peek("resize") == []


@pytest.mark.parametrize("kind", ["task", "remote"])
def test_row_has_only_the_reference_of_stored_arguments(database, mortarmq_broker, tmp_path, kind):
    with closing(App(store=DirectoryStore(tmp_path), inline_bytes=0)) as app, database.connect() as db:
        getattr(app, kind)(lambda text: None, name="mail").options(connection=db).enqueue("secret")
        assert app.client.get_topic("mail")["settings"]["inline_bytes"] == 0
    ((value,),) = database.select("value")
    assert (tmp_path / json.loads(value)["$stored"]).read_bytes() == b'{"text":"secret"}'


def test_debounced_job_has_its_key_delay_and_tags(database, app):
    reindex = app.task(lambda document: None, name="reindex", debounce=3600)
    with database.connect() as db:
        reindex.options(connection=db, tags=["é"]).enqueue(17)
    assert database.select("headers") == [({"mortarmq-unique": "reindex", "mortarmq-tags": '["é"]'},)]

    reindex.enqueue(17)
    assert database.select("key, run_at > now() + '59 min'") == [(app.client.peek("reindex")[0].key, True)]


@pytest.mark.parametrize("kind", ["psycopg", "connection", "session", "scoped session"])
def test_asyncio(database, app, resize, kind):
    async def main():
        async with AsyncExitStack() as stack:
            engine = create_async_engine("postgresql+psycopg://", connect_args=database.options)
            stack.push_async_callback(engine.dispose)
            stack.push_async_callback(app.aclose)
            if kind in ("psycopg", "connection"):
                db = await (
                    psycopg.AsyncConnection.connect(**database.options) if kind == "psycopg" else engine.connect()
                )
            else:
                sessions = async_sessionmaker(engine)
                db = sessions() if kind == "session" else async_scoped_session(sessions, asyncio.current_task)
            stack.push_async_callback(db.close)

            with pytest.raises(TypeError, match="async_enqueue"):
                enqueue(db, "t", 0)
            await async_enqueue(db, "t", 1)
            await db.rollback()
            ids = [await async_enqueue(db, "t", 2), await resize.options(connection=db).aenqueue(3)]
            await db.commit()
            return ids

    first, second = asyncio.run(main())
    assert database.select("message_id::text, value") == [(first, b"2"), (second, b'{"width":3}')]


def test_row_of_a_remote_has_the_terms_of_its_workers(database, app):
    own = app.task(lambda width: None, name="crop", unique=True)
    app.drain()
    with closing(App()) as web, database.connect() as db:
        for task in (own, web.remote(lambda width: None, name="crop")):
            task.options(connection=db).enqueue(1)

    first, second = database.select("key, value, headers")
    assert first == second


def test_pools_and_autocommit_are_rejected(database, resize):
    with ConnectionPool(kwargs=database.options, open=True) as pool:
        for wrong in (pool, database.engine(), "postgres://u:secret@db", None):
            with pytest.raises(TypeError, match=f"connection of your transaction.* not {type(wrong).__name__}$"):
                resize.options(connection=wrong).enqueue(1)

    with Session(database.engine(isolation_level="AUTOCOMMIT")) as session:
        for db in (database.observer, session):
            with pytest.raises(RuntimeError, match="outside a transaction"):
                enqueue(db, "t", 1)
    unpooled = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
    with unpooled.connect() as db, pytest.raises(TypeError, match="needs PostgreSQL"):
        enqueue(db, "t", 1)
    assert database.select("id") == []


def test_options_that_the_outbox_cannot_store_are_rejected(resize):
    for name, value in [("ttl", 1), ("idempotency_key", "k")]:
        with pytest.raises(TypeError, match=f"{name} cannot be combined"):
            resize.options(**{name: value}).options(connection=object())
    with pytest.raises(TypeError, match="table needs a connection"):
        resize.options(table="t")


def test_bad_input_leaves_the_transaction_usable(database):
    with database.connect() as db:
        for arguments, reason in [
            ({"topic": "a b"}, "name of a topic"),
            ({"value": ""}, "1 to 1048576 bytes"),
            ({"value": b"x" * (2**20 + 1)}, "1 to 1048576 bytes"),
            ({"value": float("nan")}, "JSON"),
            ({"key": "é" * 128}, "255 bytes"),
            ({"key": "\x00"}, "NUL"),
            ({"key": 1}, "must be a str"),
            ({"headers": {"a": 1}}, "must be a str"),
            ({"headers": {"a": "\ud800"}}, "surrogate"),
            ({"priority": 256}, "0 to 255"),
            ({"delay": -1}, "from 0 seconds"),
            ({"table": 'a"b'}, "SCHEMA.NAME"),
            ({"table": "a.b.c"}, "SCHEMA.NAME"),
        ]:
            with pytest.raises((TypeError, ValueError), match=reason):
                enqueue(db, **{"topic": "t", "value": 1} | arguments)
        enqueue(db, "t", b"x" * 2**20, key="k" * 255)
    assert database.select("length(value)") == [(2**20,)]


def test_insert_is_the_only_privilege_needed(database):
    role = f"r{uuid.uuid4().hex}"
    with database.connect() as db:
        (schema,) = db.execute("SELECT current_schema").fetchone()
        db.execute(f"CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}")
        db.execute(f"GRANT INSERT ON mortarmq_outbox TO {role}; SET ROLE {role}")
        enqueue(db, "t", 1)
    assert database.select("value") == [(b"1",)]


def test_idempotent_function_enqueues_once_with_its_trace_context(database, broker, topic, drain):
    with Client(broker.url) as client:
        for _ in range(2):
            client.publish(topic, 7, headers={"traceparent": TRACEPARENT})

    with ConnectionPool(kwargs=database.options, open=True) as pool:
        drain(
            topic,
            idempotent(pool, scope="test", key=lambda it: it.json())(lambda it, db: enqueue(db, "next", it.json())),
        )
    assert database.select("value, headers") == [(b"7", {"traceparent": TRACEPARENT})]


def test_handler_cannot_pass_on_its_message_id(database, broker, topic, drain):
    with Client(broker.url) as client:
        client.publish(topic, 7, headers={"message-id": "first"})
    errors = []

    def forward(message):
        with database.connect() as db:
            enqueue(db, "next", 8, headers={"message-id": "own"})
            try:
                enqueue(db, "next", 9, headers=message.headers)
            except ValueError as error:
                errors.append(str(error))

    drain(topic, forward)
    assert database.select("value") == [(b"8",)]
    assert "message-id" in errors[0]


def test_row_carries_the_current_span(database):
    provider = TracerProvider(shutdown_on_exit=False)
    OpenTelemetry(provider)
    with database.connect() as db, provider.get_tracer("test").start_as_current_span("request") as span:
        enqueue(db, "t", 1)
        enqueue(db, "t", 2, headers={"traceparent": TRACEPARENT})

    current, own = (json.loads(headers)["traceparent"] for (headers,) in database.select("headers::text"))
    assert (int(current.split("-")[2], 16), own) == (span.get_span_context().span_id, TRACEPARENT)
