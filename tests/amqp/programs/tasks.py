"""A Celery application with default settings. Celery reads its broker and result backend from the environment."""

import os
import time
from typing import Any

from celery import Celery

app = Celery()
if os.environ["QUEUE_TYPE"] == "quorum":
    app.conf.update(
        task_default_queue="celery-quorum",
        task_default_queue_type="quorum",
        task_default_exchange_type="topic",
        broker_transport_options={"confirm_publish": True},
    )


@app.task(name="add")
def add(first: int, second: int) -> int:
    return first + second


@app.task(name="clock")
def clock() -> float:
    return time.time()


@app.task(name="flaky", bind=True)
def flaky(task: Any) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=1)
    return int(task.request.retries)
