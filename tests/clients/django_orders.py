"""A Django project in one module, for `test_django_faults.py`. As a program, it commits and rolls back orders."""

import itertools
import json
import os
import sys
import time
from contextlib import suppress

import django
from django.conf import settings
from django.db import connection, transaction

settings.configure(
    INSTALLED_APPS=["mortarmq.django"],
    DATABASES={"default": json.loads(os.environ["DATABASE"])},
    TASKS={"default": {"BACKEND": "mortarmq.django.tasks.Backend", "OPTIONS": {"lease": 3}}},
)
django.setup()

from django.core.management import call_command  # noqa: E402
from django.tasks import task  # noqa: E402

from mortarmq.django import tasks  # noqa: E402


def execute(statement, *parameters):
    with connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return cursor.fetchall() if cursor.description else None


@task
def ship(name):
    """Returns 1 if it sees its order."""
    return len(execute("SELECT 1 FROM orders WHERE name = %s", name))


app = tasks.app()


def take_orders():
    for number in itertools.count():
        with suppress(ZeroDivisionError), transaction.atomic():
            execute("INSERT INTO orders VALUES (%s)", name := f"{os.getpid()}-{number}")
            ship.enqueue(name)
            time.sleep(0.005)
            if number % 3 == 2:
                raise ZeroDivisionError
        print(name, flush=True)
        time.sleep(0.005)


def migrate():
    call_command("migrate", verbosity=0)
    execute("CREATE TABLE orders (name text)")


def main():
    {"migrate": migrate, "take_orders": take_orders}[sys.argv[1]]()
