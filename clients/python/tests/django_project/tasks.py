import json
import os
import time
from contextlib import suppress

from django.apps import apps
from django.db import transaction
from django.dispatch import receiver

from mortarmq._dispatcher.requests import work_request
from mortarmq.tasks import Postpone, Reject, Retry, current_job, step

from .fixtures import outcome
from .models import Payment

if apps.is_installed("django_tasks"):
    from django_tasks import task
    from django_tasks.signals import task_finished
else:
    from django.tasks import task
    from django.tasks.signals import task_finished

calls = []

if "FINISHED_FILE" in os.environ:

    @receiver(task_finished)
    def record_end(task_result, **_):
        with open(os.environ["FINISHED_FILE"], "a") as file:
            print(json.dumps(outcome(task_result)), file=file)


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


@task
def ask(question):
    step.run("ask", step.emit, question[:5])
    return step.wait_for_signal("wait", "answer") + question


@task
@transaction.atomic
def speak_atomically(word):
    step.emit(word)


@task
async def speak(word):
    step.emit(word)


@task(takes_context=True)
def describe(context):
    return {"id": context.task_result.id, "attempt": context.attempt}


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


def _cancel():
    behave.get_backend().job(current_job().id).cancel(running=True)


def _lose_lease():
    job = current_job()
    item = json.dumps({"topic": job.topic, "receipt_handle": job.receipt_handle, "action": "nack"})
    behave.get_backend()._app.client._send(work_request([item], None))


BEHAVIORS = {
    "returns": lambda: {1: (2.5, "é")},
    "returns too much": lambda: "a" * 2**20,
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
    "is canceled": _cancel,
    "is canceled, and raises": lambda: _cancel() or 1 / 0,
    "is canceled, and stopped": lambda: _cancel() or _outlast_timeout(),
    "loses its lease": _lose_lease,
    "crashes": lambda: os._exit(3),
}


@task
def behave(behavior):
    calls.append(behavior)
    return BEHAVIORS[behavior]()


@task
def divide_all(numbers):
    step.run("first", calls.append, "first")
    jobs = step.map("divide", divide.using(priority=5), numbers, b=2)
    step.sleep("nap", 3600)
    return [[job.id for job in jobs], step.wait("divided", jobs)]


@task
def fail_once_in_each_step():
    def work(name):
        calls.append(name)
        if calls.count(name) == 1:
            raise RuntimeError(name)

    for name in "abc":
        step.run(name, work, name)


@task
def echo_in_atomic(value):
    with transaction.atomic():
        echo.enqueue(value)


@task
def step_in_atomic():
    step.run("outside", transaction.atomic(calls.append), "outside")
    with transaction.atomic():
        step.run("inside", calls.append, "inside")


@task
async def echo_later(value):
    await step.asleep("nap", 3600)
    return await step.await_("echoed", await step.astart("echo", echo, value))


def undeclared():
    calls.append("undeclared")
