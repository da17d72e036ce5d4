"""The idempotent handlers, with SQLite and with the PostgreSQL server that `PGHOST` names."""

import asyncio
import json
import sqlite3
import time
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from harness import until
from mortarmq import Client, Delivery, LeaseLostError, Worker, postgres, sqlite

ERRORS = (sqlite3.Error, psycopg.Error)
SHARED = Path(__file__).parents[3] / "tests/clients"
STATEMENTS = json.loads((SHARED / "statements.json").read_text())
only_postgres = pytest.mark.parametrize("database", ["postgres", "postgres-asyncio"], indirect=True)


class Database:
    """Builds handlers from generators, which yield SQL statements and are thrown their errors."""

    def __init__(self, idempotent, query):
        self.idempotent, self.query = idempotent, query
        query("CREATE TABLE effects (text text)")

    def handler(self, statements, **options):
        def apply(message, db):
            steps = statements(message)
            for statement in steps:
                try:
                    db.execute(statement)
                except ERRORS as error:
                    with suppress(StopIteration):
                        steps.throw(error)

        return self.idempotent(**{"scope": "test", "key": lambda message: message.json()} | options)(apply)

    def effects(self):
        return sorted(text for (text,) in self.query("SELECT text FROM effects"))


class AsyncDatabase(Database):
    def handler(self, statements, **options):
        async def apply(message, db):
            steps = statements(message)
            for statement in steps:
                try:
                    await db.execute(statement)
                except ERRORS as error:
                    with suppress(StopIteration):
                        steps.throw(error)

        handler = self.idempotent(**{"scope": "test", "key": lambda message: message.json()} | options)(apply)
        return lambda message: self.run(handler(message))


@pytest.fixture(params=["sqlite", "postgres", "postgres-asyncio"])
def database(request, tmp_path, loop):
    if request.param == "sqlite":
        with closing(sqlite3.connect(file := tmp_path / "db", isolation_level=None)) as db:
            yield Database(lambda **options: sqlite.idempotent(file, **options), db.execute)
        return
    schema = f"s{uuid.uuid4().hex}"
    dsn = f"options=-csearch_path={schema} application_name={schema}"
    with psycopg.connect(dsn, autocommit=True) as db:
        db.execute(f"CREATE SCHEMA {schema}")
        if request.param == "postgres":
            with ConnectionPool(dsn, open=True) as pool:
                pool.wait()
                yield Database(lambda **options: postgres.idempotent(pool, **options), db.execute)
            return
        pool = AsyncConnectionPool(dsn, open=False)
        database = AsyncDatabase(lambda **options: postgres.async_idempotent(pool, **options), db.execute)
        database.run = lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop).result()
        database.run(pool.open(wait=True))
        yield database
        database.run(pool.close())


def insert(message):
    yield f"INSERT INTO effects VALUES ('{message.group}')"


def test_a_key_takes_effect_once_per_scope(database):
    handler, shared = database.handler(insert), database.handler(insert, scope="shared")
    for value, group in [(b"1", "a"), (b"1", "a"), (b'"1"', "a"), (b'"\'); --"', "a")]:
        handler(Delivery(value, group=group))
    database.handler(insert, scope="other")(Delivery(b"1", group="b"))
    for group in "cd":
        shared(Delivery(b"1", group=group))
    assert database.effects() == ["a", "a", "b", "c"]


def test_concurrent_deliveries_of_a_key_take_effect_once_even_before_the_table_exists(database):
    def slowly(message):
        yield from insert(message)
        time.sleep(0.02)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(database.handler(slowly), [Delivery(b"1")] * 4))
    assert database.effects() == ["default"]


def test_a_failure_undoes_the_effect_and_the_key(database):
    def failing(message):
        yield from insert(message)
        raise ValueError("declined")

    with pytest.raises(ValueError, match="declined"):
        database.handler(failing)(Delivery(b"1"))
    assert database.effects() == []
    database.handler(insert)(Delivery(b"1"))
    assert database.effects() == ["default"]


def test_p4_the_rollback_exception_of_psycopg_fails_the_message(database):
    def rolling_back(message):
        yield from insert(message)
        raise psycopg.Rollback

    with pytest.raises((RuntimeError, psycopg.Rollback)):
        database.handler(rolling_back)(Delivery(b"1"))
    assert database.effects() == []
    database.handler(insert)(Delivery(b"1"))
    assert database.effects() == ["default"]


def test_p4_a_handler_that_hides_the_failure_of_its_transaction_fails(database):
    database.query("CREATE TABLE strict_table (id integer NOT NULL)")

    def hiding(message):
        yield from insert(message)
        with suppress(*ERRORS):
            # PostgreSQL does not know this syntax, and in SQLite it ends the transaction.
            yield "INSERT OR ROLLBACK INTO strict_table VALUES (NULL)"

    with pytest.raises((RuntimeError, sqlite3.OperationalError), match="transaction"):
        database.handler(hiding)(Delivery(b"1"))
    assert database.effects() == []


def test_p4_a_handler_that_returns_after_its_lease_is_lost_records_nothing(database):
    with pytest.raises(LeaseLostError):
        database.handler(insert)(Delivery(b"1", lease_lost=True))
    database.handler(insert)(Delivery(b"1"))
    assert database.effects() == ["default"]


def test_p4_a_missing_key_is_an_error_and_not_a_repeat(database):
    for value in [b"null", b'""', b"true", b"1.5", b"{}"]:
        with pytest.raises(TypeError, match="business key"):
            database.handler(insert)(Delivery(value))
    assert database.effects() == []


def test_p4_with_sqlite_neither_an_early_commit_nor_a_coroutine_records_the_key(tmp_path):
    once = sqlite.idempotent(lambda: sqlite3.connect(tmp_path / "db"), scope="test", key=lambda _: 1)
    calls = []

    async def coroutine(_, db):
        pass

    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        once(lambda _, db: db.commit())(Delivery(b""))
    with pytest.raises(TypeError, match="instead of doing its work"):
        once(coroutine)(Delivery(b""))
    once(lambda message, _: calls.append(message))(Delivery(b""))
    assert len(calls) == 1


def test_p4_an_async_generator_does_not_record_the_key(tmp_path):
    async def generator(_, db):
        yield

    with pytest.raises(TypeError, match="instead of doing its work"):
        sqlite.idempotent(tmp_path / "db", scope="test", key=lambda _: 1)(generator)(Delivery(b""))


@pytest.mark.parametrize("isolation_level", [None, "DEFERRED"])
@pytest.mark.parametrize("is_cached", [False, True])
@pytest.mark.parametrize(
    "write",
    ["INSERT INTO effects VALUES (1)", "WITH one AS (SELECT 1) INSERT INTO effects SELECT * FROM one", "SAVEPOINT s"],
)
def test_p4_with_sqlite_nothing_is_written_after_the_transaction_has_ended(tmp_path, isolation_level, is_cached, write):
    def connect():
        return sqlite3.connect(tmp_path / "db", isolation_level=isolation_level)

    @sqlite.idempotent(connect, scope="test", key=lambda _: 1)
    def handler(_, db):
        if is_cached:
            db.execute(write)
        with suppress(sqlite3.IntegrityError):
            db.execute("INSERT OR ROLLBACK INTO effects VALUES (NULL)")
        for statement in (write, "INSERT INTO effects VALUES (2)"):
            with suppress(sqlite3.Error):
                db.execute(statement)
        db.execute(write)

    with closing(connect()) as db:
        db.execute("CREATE TABLE effects (id NOT NULL)")
        # Rolling back the creation of the helper's table would empty the statement cache.
        sqlite.idempotent(connect, scope="test", key=lambda _: 0)(lambda *_: None)(Delivery(b""))
        with pytest.raises(sqlite3.DatabaseError) as caught:
            handler(Delivery(b""))
        assert db.execute("SELECT * FROM effects").fetchall() == []
    caught.match("transaction has ended; did the handler catch an SQL error")


def test_with_sqlite_a_denied_commit_is_explained(tmp_path):
    @sqlite.idempotent(tmp_path / "db", scope="test", key=lambda _: 1)
    def handler(_, db):
        with db:
            pass

    with pytest.raises(sqlite3.DatabaseError, match="must not commit or roll back.*`with db:`"):
        handler(Delivery(b""))


def test_with_sqlite_a_rollback_on_closing_does_not_hide_the_handlers_exception(tmp_path):
    @sqlite.idempotent(lambda: sqlite3.connect(tmp_path / "db", autocommit=False), scope="test", key=lambda _: 1)
    def handler(*_):
        raise ValueError("declined")

    with pytest.raises(ValueError, match="declined"):
        handler(Delivery(b""))


@only_postgres
def test_dead_connections_are_replaced(database):
    handler = database.handler(insert)
    for value in (b"1", b"2"):
        database.query(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity"
            " WHERE application_name = current_setting('application_name') AND pid <> pg_backend_pid()"
            " AND datname = current_database()"
        )
        handler(Delivery(value))

    assert database.effects() == ["default"] * 2


@only_postgres
def test_disconnect_inside_the_function_spends_an_attempt(database, broker, topic):
    def disconnecting(_):
        calls.append(1)
        yield "SELECT pg_terminate_backend(pg_backend_pid())"

    calls = []
    with Client(broker.url) as client:
        client.update_group(topic, max_attempts=1)
        client.publish(topic, 1)
        Worker(client, topic, database.handler(disconnecting)).run(until_empty=True)
        assert (len(calls), client.get_group(topic)["dlq"]) == (1, 1)


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_outage_spends_no_attempt(kind, client, topic, start, tmp_path, caplog):
    client.publish(topic, 1)
    seen = []

    with ConnectionPool(min_size=1, timeout=0.05, open=True) as pool, ExitStack() as outage:
        if kind == "sqlite":
            once = sqlite.idempotent(
                lambda: sqlite3.connect(tmp_path / "db", timeout=0), scope="test", key=Delivery.json
            )
            outage.enter_context(closing(sqlite3.connect(tmp_path / "db"))).execute("BEGIN IMMEDIATE")
        else:
            once = postgres.idempotent(pool, scope="test", key=lambda _: uuid.uuid4())
            outage.enter_context(pool.connection(timeout=30))

        run = start(topic, once(lambda message, _: seen.append((message.attempt, message.cause))), until_empty=True)
        until(lambda: topic in caplog.text)
        outage.close()
        run.result()

    assert seen == [(1, "released")]
    assert {it.levelname for it in caplog.records if "cannot use the database" in it.getMessage()} == {"ERROR"}


@only_postgres
def test_postgres_commit_is_synchronous(database):
    database.query((SHARED / "commit_level.sql").read_text())
    handler = database.handler(lambda it: [f"SET synchronous_commit = {it.text}", "INSERT INTO commits VALUES (1)"])
    for level in (b'"off"', b'"remote_apply"'):
        handler(Delivery(level))

    assert database.effects() == ["on", "remote_apply"]


@pytest.mark.parametrize("begin", ["", "BEGIN"])
def test_sqlite_commit_is_synchronous(tmp_path, begin):
    levels = []

    def connect():
        db = sqlite3.connect(tmp_path / "db")
        db.execute("ATTACH ? AS other", [str(tmp_path / "other")])
        db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = 1; PRAGMA other.synchronous = 0; {begin}")
        db.row_factory = lambda _, row: row[0]
        return db

    @sqlite.idempotent(connect, scope="test", key=lambda _: 1)
    def handler(_, db):
        levels.extend(db.execute(f"PRAGMA {name}.synchronous").fetchone() for name in ("main", "other"))

    handler(Delivery(b""))
    assert levels == [3, 3]


def insert_then(statement):
    def statements(message):
        yield from insert(message)
        with suppress(*ERRORS):
            yield statement

    return statements


def test_p4_caught_rollback_fails_the_message(database):
    with pytest.raises(ERRORS, match="must not"):
        database.handler(insert_then("ROLLBACK"))(Delivery(b"1"))
    assert database.effects() == []


@only_postgres
def test_p4_transaction_control_is_rejected(database):
    for statement in [*STATEMENTS["rejected"], b"COMMIT", psycopg.sql.SQL("COMMIT")]:
        with pytest.raises(psycopg.ProgrammingError, match="must not run"):
            database.handler(insert_then(statement))(Delivery(b"1"))
        assert database.effects() == [], statement

    database.handler(lambda message: [*insert(message), *STATEMENTS["allowed"]])(Delivery(b"1"))
    assert database.effects() == ["default"]


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK"])
def test_p4_own_cursor_cannot_split_the_effect(database, statement):
    @database.idempotent(scope="test", key=Delivery.json)
    def handler(_, db):
        db.execute("INSERT INTO effects VALUES ('debit')")
        psycopg.ClientCursor(db).execute(statement)
        db.execute("INSERT INTO effects VALUES ('credit')")

    with pytest.raises(psycopg.Error, match="must not commit|_mortarmq_guard"):
        handler(Delivery(b"1"))
    database.handler(insert)(Delivery(b"1"))
    assert database.effects() == ["default"]


def test_bad_function_fails_at_decoration(database):
    with pytest.raises(TypeError, match="key must be a function"):
        database.idempotent(scope="test", key="id")
    with pytest.raises(TypeError, match="message, db"):
        database.idempotent(scope="test", key=Delivery.json)(lambda message: None)


def test_bad_database_fails_at_decoration():
    with closing(sqlite3.connect(":memory:")) as connection:
        for idempotent, database in [
            (sqlite.idempotent, connection),
            (postgres.idempotent, AsyncConnectionPool(open=False)),
            (postgres.async_idempotent, ConnectionPool(open=False)),
        ]:
            with pytest.raises(TypeError, match="a file|Pool, not"):
                idempotent(database, scope="test", key=Delivery.json)


@pytest.mark.parametrize("database", [":memory:", ""])
def test_database_without_a_file_is_refused(database):
    with pytest.raises(ValueError, match="pass a file"):
        sqlite.idempotent(database, scope="test", key=Delivery.json)


def test_wrapped_pool_works():
    calls = []
    with ConnectionPool(min_size=1) as pool:
        once = postgres.idempotent(SimpleNamespace(connection=pool.connection), key=Delivery.json, scope="wrapped")
        once(lambda message, _: calls.append(message.text))(Delivery(b"1"))
    assert calls == ["1"]


def test_pending_future_records_nothing(tmp_path):
    handler = sqlite.idempotent(tmp_path / "db", scope="test", key=Delivery.json)(lambda *_: [Future()])
    for _ in range(2):
        with pytest.raises(TypeError, match="instead of doing its work"):
            handler(Delivery(b"1"))
