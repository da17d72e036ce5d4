"""`idempotent` on the function of a task."""

import asyncio
import sqlite3
import uuid
from contextlib import closing

import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from mortarmq import Delivery, Worker, postgres, sqlite
from mortarmq.tasks import App


@pytest.fixture
def file(tmp_path):
    return tmp_path / "db"


def test_task_takes_effect_once_per_key(app, file):
    @app.task
    @sqlite.idempotent(file, key=lambda order, amount: order)
    def charge(payment: str, db: sqlite3.Connection, amount: int = 5) -> int:
        db.execute("CREATE TABLE IF NOT EXISTS charges (payment, amount)")
        db.execute("INSERT INTO charges VALUES (?, ?)", (payment, amount))
        return amount

    jobs = [charge.enqueue("a"), charge.options(delay=3600).enqueue(payment="a", amount=6), charge.enqueue("b", 7)]
    app.drain(skip_delays=True)
    assert [job.result(0) for job in jobs] == [5, None, 7]
    assert (charge("b"), charge("c")) == (None, 5)
    with closing(sqlite3.connect(file)) as db:
        assert db.execute("SELECT * FROM charges ORDER BY payment").fetchall() == [("a", 5), ("b", 7), ("c", 5)]
        assert db.execute("SELECT DISTINCT scope FROM _mortarmq_handled").fetchall() == [("charge/default",)]


def test_postgres_task_is_undone_when_it_fails(app):
    failures = [ConnectionError()]
    with ConnectionPool(min_size=1) as pool:

        @app.task
        @postgres.idempotent(pool, key=str)
        def charge(db: psycopg.Connection, payment: uuid.UUID) -> int:
            if failures:
                raise failures.pop()
            return db.execute("SELECT 1").fetchone()[0]

        job = charge.enqueue(payment := uuid.uuid4())
        assert (app.drain(skip_delays=True, raise_errors=False), job.result(0), charge(payment)) == (2, 1, None)


def test_async_postgres_task(app):
    pool = AsyncConnectionPool(min_size=1, open=False)

    @app.task
    @postgres.async_idempotent(pool, key=lambda payment: payment)
    async def charge(payment: str, db) -> str:
        return payment

    async def main():
        async with pool:
            await app.adrain(raise_errors=True)

    payment = uuid.uuid4().hex
    jobs = [charge.enqueue(payment) for _ in range(2)]
    asyncio.run(main())
    assert {job.result(0) for job in jobs} == {payment, None}


def test_mistakes_are_named(file, mortarmq_client):
    def handler(message: Delivery, db): ...

    def transfer(source, target, db): ...

    idempotent = sqlite.idempotent(file, key=lambda one: one)
    for use, text in [
        (lambda: App().task(idempotent(handler)), "handler: an idempotent task takes its own arguments"),
        (lambda: App().task(idempotent(lambda payment, connection: None), name="a"), "a connection named `db`"),
        (lambda: App().task(idempotent(transfer)), r"transfer: key must be a function of \(source, target\)"),
        (lambda: Worker(mortarmq_client, "topic", idempotent(transfer)), r"must be a function of \(message\)"),
        (lambda: idempotent(transfer)("a", "b"), "takes one message, unless `@app.task` is above it"),
    ]:
        with pytest.raises(TypeError, match=text):
            use()
