"""A Celery application. Each task appends a line to the file `done` in the worker's directory."""

import os
import time
from typing import Any

from celery import Celery

app = Celery(broker=os.environ["SQS_CELERY_BROKER"])
app.conf.update(
    broker_transport_options={
        "region": os.environ["AWS_REGION"],
        "visibility_timeout": 5,
        "wait_time_seconds": 1,
        "polling_interval": 0.05,
    },
    broker_connection_retry_on_startup=True,
    task_default_queue=os.environ["SQS_CELERY_QUEUE"],
    task_acks_late=True,
    worker_enable_remote_control=False,
    worker_prefetch_multiplier=10,
)


def _append(file: str, line: object) -> None:
    with open(file, "a") as lines:
        lines.write(f"{line}\n")


@app.task(name="record")
def record(value: object) -> None:
    _append("done", value)


@app.task(name="clock")
def clock() -> None:
    _append("done", f"clock {time.time()}")


@app.task(name="flaky", bind=True)
def flaky(task: Any) -> None:
    if task.request.retries == 0:
        raise task.retry(countdown=1)
    _append("done", f"retries {task.request.retries}")


@app.task(name="stall")
def stall(value: object) -> None:
    """Blocks the first worker that runs it, after writing that worker's pid to the file `stalled`."""
    try:
        with open("stalled", "x") as file:
            file.write(str(os.getpid()))
    except FileExistsError:
        _append("done", value)
    else:
        time.sleep(150)
