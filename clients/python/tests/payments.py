"""The application of `tests/clients/test_payments.py`, which describes its arguments."""

import asyncio
import itertools
import os
import signal
import sqlite3
import sys
from contextlib import closing

from mortarmq import AsyncClient, AsyncWorker, Client, Outgoing, Worker, sqlite

calls = itertools.count(1)
OPTIONS = {"concurrency": 4, "prefetch": 20, "lease": 1}


def publish(count):
    with Client() as client:
        for first in range(0, int(count), 5):
            payments = [{"id": number, "account": number % 50} for number in range(first, first + 5)]
            client.publish_batch("payments", [Outgoing(it, key=str(it["account"])) for it in payments])


def payment_id(message):
    return message.json()["id"]


def crash_at(last_call):
    if next(calls) == int(last_call):
        os.kill(os.getpid(), signal.SIGKILL)


def work_with_sqlite(file, group, last_call):
    def connect():
        db = sqlite3.connect(file, timeout=30)
        # The test kills processes, not the machine.
        db.execute("PRAGMA synchronous = OFF")
        return db

    def pay(message, db):
        db.execute("INSERT INTO ledger (id, account) VALUES (:id, :account)", message.json())

    def pay_naively(message):
        with closing(connect()) as db, db:
            pay(message, db)

    handler = sqlite.idempotent(connect, scope="test", key=payment_id)(pay) if group == "once" else pay_naively
    Worker(Client(), "payments", lambda it: (handler(it), crash_at(last_call)), group=group, **OPTIONS).run()


async def work_with_postgres(schema, group, last_call):
    from psycopg_pool import AsyncConnectionPool

    from mortarmq import postgres

    async def pay(message, db):
        await db.execute("INSERT INTO ledger (id, account) VALUES (%(id)s, %(account)s)", message.json())

    async def pay_naively(message):
        async with pool.connection() as db:
            await pay(message, db)

    async def handle(message):
        await handler(message)
        crash_at(last_call)

    async with AsyncConnectionPool(f"options=-csearch_path={schema}", open=False) as pool:
        handler = postgres.async_idempotent(pool, scope="test", key=payment_id)(pay) if group == "once" else pay_naively
        await AsyncWorker(AsyncClient(), "payments", handle, group=group, **OPTIONS).run()


match sys.argv[1:]:
    case ["publish", count]:
        publish(count)
    case ["sqlite", *arguments]:
        work_with_sqlite(*arguments)
    case ["postgres", *arguments]:
        asyncio.run(work_with_postgres(*arguments))
