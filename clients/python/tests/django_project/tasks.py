import inspect
import time
from contextlib import suppress

from django.apps import apps

from mortarmq.tasks import Postpone, Reject, Retry, current_job

from .models import Payment

if apps.is_installed("django_tasks"):
    from django_tasks import task
else:
    from django.tasks import task

calls = []
FEATURES = inspect.signature(task).parameters


@task
def divide(a, b=1):
    calls.append("divide")
    return a / b


@task(priority=10)
def urgent():
    calls.append("urgent")


@task(queue_name="mail")
def echo(value):
    calls.append(value)
    return value


if "takes_context" in FEATURES:

    @task(takes_context=True)
    def describe(context):
        return {"id": context.task_result.id, "attempt": context.attempt}


if "enqueue_on_commit" in FEATURES:

    @task(enqueue_on_commit=False)
    def at_once():
        calls.append("at_once")


@task
async def pay(amount):
    return (await Payment.objects.acreate(amount=amount)).amount


@task
def unserializable():
    calls.append("unserializable")
    return object()


@task
def interrupt():
    raise KeyboardInterrupt


@task
async def interrupt_async():
    raise KeyboardInterrupt


def _raise(error):
    raise error


def _outlast_timeout():
    while not current_job().lease_lost:
        time.sleep(0.01)


def _hide_timeout():
    _outlast_timeout()
    with suppress(Exception):
        current_job().check_lease()
    return 1


def _postpone_once():
    if calls.count("postpones") == 1:
        raise Postpone(60)


BEHAVIORS = {
    "returns": lambda: {1: (2.5, "é")},
    "returns too much": lambda: "a" * 5000,
    "returns an object": object,
    "returns NaN": lambda: float("nan"),
    "returns a generator": lambda: (it for it in ()),
    "raises": lambda: 1 / 0,
    "raises once": lambda: 1 / (current_job().attempt - 1),
    "rejects": lambda: _raise(Reject("no")),
    "retries": lambda: _raise(Retry(60)),
    "postpones": _postpone_once,
    "exits": lambda: _raise(SystemExit(3)),
    "times out": lambda: _outlast_timeout() or current_job().check_lease(),
    "hides its timeout": _hide_timeout,
}


@task
def behave(behavior):
    calls.append(behavior)
    return BEHAVIORS[behavior]()


def undeclared():
    calls.append("undeclared")
