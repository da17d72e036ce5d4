"""The tasks of test_task_faults.py. Each run is appended to the file `RUNS_FILE`, and returns what identifies it."""

import asyncio
import json
import os
import time

from mortarmq import Client
from mortarmq.tasks import App, Retry, current_job

OPTIONS = {"lease": 2, "max_attempts": 0, "backoff": 0.02, "max_backoff": 0.2}

app = App(Client(timeout=60))


def record(number: int) -> dict[str, int]:
    job = current_job()
    run = {"number": number, "attempt": job.attempt, "delivery_id": job.delivery_id}
    with open(os.environ["RUNS_FILE"], "a") as file:
        file.write(json.dumps(run | {"id": job.id, "time": time.monotonic()}) + "\n")
    return run


@app.task(**OPTIONS)
def quick(number: int) -> dict[str, int]:
    return record(number)


@app.task(**OPTIONS)
def slow(number: int) -> dict[str, int]:
    run = record(number)
    time.sleep(0.05)
    return run


@app.task(**OPTIONS)
async def awaiting(number: int) -> dict[str, int]:
    run = record(number)
    await asyncio.sleep(0.02)
    return run


@app.task(**OPTIONS)
def flaky(number: int) -> dict[str, int]:
    run = record(number)
    if run["attempt"] <= number % 3:
        raise Retry(delay=0.05)
    return run


@app.task(max_priority=2, **OPTIONS)
def ranked(number: int) -> dict[str, int]:
    return record(number)


TASKS = [quick, slow, awaiting, flaky, ranked]
