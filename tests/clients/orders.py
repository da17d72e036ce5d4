"""The programs of `test_outbox_faults.py`. `write COUNT` places orders, and `work` ships them.

Every tenth order rolls back, and each waits until the table `progress` allows its number.
After a crash, `write` continues with the orders that are missing.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from psycopg_pool import ConnectionPool

from mortarmq import Client, Worker
from mortarmq.postgres import enqueue, idempotent

URL = os.environ["DATABASE_URL"]
WRITERS, ACCOUNTS = 8, 50
# The wait for a database that was killed. Each attempt takes at least 0.1 s.
ATTEMPTS = 600


def place(db, number):
    while not db.execute("SELECT FROM progress WHERE allowed > %s", (number,)).rowcount:
        time.sleep(0.05)

    account = number % ACCOUNTS
    with db.transaction(force_rollback=number % 10 == 9):
        # The lock on the account puts its orders in sequence, whichever writers place them.
        row = db.execute("UPDATE accounts SET orders = orders + 1 WHERE id = %s RETURNING orders", (account,))
        (position,) = row.fetchone()
        message_id = enqueue(db, "orders", {"number": number, "position": position}, key=str(account))
        db.execute("INSERT INTO orders VALUES (%s, %s)", (number, message_id))


def write(numbers):
    for _ in range(ATTEMPTS):
        try:
            with psycopg.connect(URL, autocommit=True) as db:
                done = {number for (number,) in db.execute("SELECT number FROM orders")}
                last = max(done.intersection(numbers), default=-1)
                for number in numbers:
                    if number > last:
                        place(db, number)
                return
        # The commit of a killed writer may arrive after its successor has looked.
        except psycopg.OperationalError, psycopg.errors.UniqueViolation:
            time.sleep(0.1)
    raise TimeoutError("the database stays down")


def work():
    with ConnectionPool(URL, min_size=4, open=True) as pool, Client() as client:

        @idempotent(pool, scope="orders", key=lambda message: message.headers["message-id"])
        def ship(message, db):
            db.execute("INSERT INTO shipments VALUES (%s)", (message.json()["number"],))

        Worker(client, "orders", ship, concurrency=4).run()


if __name__ == "__main__":
    if sys.argv[1] == "work":
        work()
    else:
        with ThreadPoolExecutor(WRITERS) as threads:
            list(threads.map(write, [range(first, int(sys.argv[2]), WRITERS) for first in range(WRITERS)]))
