import django

from .models import Payment

if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task

calls = []


@task
def divide(a, b=1):
    calls.append("divide")
    return a / b


@task(priority=10)
def urgent():
    calls.append("urgent")


@task(queue_name="mail", takes_context=True)
def describe(context, value):
    return {"id": context.task_result.id, "attempt": context.attempt, "value": value}


@task
async def pay(amount):
    return (await Payment.objects.acreate(amount=amount)).amount


@task
def unserializable():
    calls.append("unserializable")
    return object()


def undeclared():
    calls.append("undeclared")
