"""`idempotent` on the function of a task."""

import asyncio
import sqlite3
import uuid
from contextlib import closing

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from mortarmq import Delivery, Worker, postgres, sqlite
from mortarmq.tasks import App, Reject


@pytest.fixture
def file(tmp_path):
    return tmp_path / "db"


def test_task_takes_effect_once_per_key(app, file):
    @app.task
    @sqlite.idempotent(file, scope="test", key=lambda order, amount: order)
    def charge(payment: str, db: sqlite3.Connection, amount: int = 5) -> int:
        db.execute("CREATE TABLE IF NOT EXISTS charges (payment, amount)")
        db.execute("INSERT INTO charges VALUES (?, ?)", (payment, amount))
        return amount

    jobs = [charge.enqueue("a"), charge.options(delay=3600).enqueue(payment="a", amount=5), charge.enqueue("b", 7)]
    app.drain(skip_delays=True)
    assert [job.result(0) for job in jobs] == [5, 5, 7]
    assert (charge("b", 7), charge("c")) == (7, 5)
    with pytest.raises(Reject, match="'b' has already taken effect with other arguments"):
        charge("b")
    with closing(sqlite3.connect(file)) as db:
        assert db.execute("SELECT * FROM charges ORDER BY payment").fetchall() == [("a", 5), ("b", 7), ("c", 5)]


OLD_TABLE = """
    CREATE TABLE _mortarmq_handled (scope text, key text, handled_at text, PRIMARY KEY (scope, key));
    INSERT INTO _mortarmq_handled VALUES ('test', 'old', '');
"""


def charge_with(adapter, database):
    @App().task
    @adapter.idempotent(database, scope="test", key=lambda payment, tags: payment)
    def charge(db, payment: str, tags: frozenset[int] = frozenset()) -> uuid.UUID:
        return uuid.uuid4()

    return charge


def test_sqlite_table_of_the_previous_release_gains_its_columns(file):
    with closing(sqlite3.connect(file)) as db:
        db.executescript(OLD_TABLE)
    charge = charge_with(sqlite, file)

    # These two sets are equal, but have different orders.
    first = charge("new", frozenset([0, 8]))
    assert (type(first), charge("new", frozenset([8, 0])), charge("old")) == (uuid.UUID, first, None)


def test_postgres_table_of_the_previous_release_gains_its_columns_or_names_the_statement():
    name = f"s{uuid.uuid4().hex}"
    dsn = f"options='-csearch_path={name}'"
    with psycopg.connect(dsn) as db:
        db.execute(f"CREATE SCHEMA {name}; {OLD_TABLE} CREATE ROLE {name}; GRANT USAGE ON SCHEMA {name} TO {name}")
        db.execute(f"GRANT ALL ON _mortarmq_handled TO {name}")

    with (
        ConnectionPool(dsn, min_size=1, kwargs={"row_factory": dict_row}) as owner,
        ConnectionPool(f"options='-csearch_path={name} -crole={name}'", min_size=1) as limited,
    ):
        with pytest.raises(psycopg.Error, match="run: ALTER TABLE _mortarmq_handled ADD COLUMN"):
            charge_with(postgres, limited)("new")

        charge = charge_with(postgres, owner)
        first = charge("new")
        assert (type(first), charge("old"), charge_with(postgres, limited)("new")) == (uuid.UUID, None, first)
        with pytest.raises(Reject, match="other arguments"):
            charge("new", frozenset([1]))


def test_missing_scope_is_refused_with_its_former_value(file, mortarmq_client):
    unscoped = sqlite.idempotent(file, key=lambda one: 1)
    with pytest.raises(TypeError, match='`scope="shop.pay/default"`'):
        App(name="shop").task(unscoped(lambda order, db: None), name="pay")

    mortarmq_client.create_topic("payments")
    job = mortarmq_client.publish("payments", 1)
    with pytest.raises(RuntimeError, match='`scope="payments/default"`'):
        Worker(mortarmq_client, "payments", unscoped(lambda message, db: None)).run(until_empty=True)
    assert mortarmq_client.job(job)["attempts"] == 0


def test_postgres_task_is_undone_when_it_fails(app):
    failures = [ConnectionError()]
    with ConnectionPool(min_size=1) as pool:

        @app.task
        @postgres.idempotent(pool, scope="test", key=str)
        def charge(db: psycopg.Connection, payment: uuid.UUID) -> int:
            if failures:
                raise failures.pop()
            return db.execute("SELECT 1").fetchone()[0]

        job = charge.enqueue(payment := uuid.uuid4())
        assert (app.drain(skip_delays=True, raise_errors=False), job.result(0), charge(payment)) == (2, 1, 1)


def test_async_postgres_task(app):
    pool = AsyncConnectionPool(min_size=1, open=False)

    @app.task
    @postgres.async_idempotent(pool, scope="test", key=lambda payment: payment)
    async def charge(payment: str, db) -> str:
        return payment

    async def main():
        async with pool:
            await app.adrain(raise_errors=True)

    payment = uuid.uuid4().hex
    jobs = [charge.enqueue(payment) for _ in range(2)]
    asyncio.run(main())
    assert {job.result(0) for job in jobs} == {payment}


def test_mistakes_are_named(file, mortarmq_client):
    def handler(message: Delivery, db): ...

    def transfer(source, target, db): ...

    idempotent = sqlite.idempotent(file, scope="test", key=lambda one: one)
    for use, text in [
        (lambda: App().task(idempotent(handler)), "handler: an idempotent task takes its own arguments"),
        (lambda: App().task(idempotent(lambda payment, connection: None), name="a"), "a connection named `db`"),
        (lambda: App().task(idempotent(transfer)), r"transfer: key must be a function of \(source, target\)"),
        (lambda: Worker(mortarmq_client, "topic", idempotent(transfer)), r"must be a function of \(message\)"),
        (lambda: idempotent(transfer)("a", "b"), "takes one message, unless `@app.task` is above it"),
    ]:
        with pytest.raises(TypeError, match=text):
            use()
