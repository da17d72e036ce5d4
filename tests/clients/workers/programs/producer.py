"""Enqueues parents with the script in SCRIPT until the gate opens, and records their results. producer.mjs mirrors it.

Any error of the client ends it.
"""

import asyncio
import json
import os
from typing import Any

from app import record
from mortarmq.tasks import App, Job

INTERVAL = 0.25
UNFINISHED_MAX = 40
"""Keeps a slow machine from building up a backlog."""

app = App()


@app.task
def parent(script: list[Any]) -> list[Any]:
    raise AssertionError("only the workers of steps.py run this task")


async def main() -> None:
    slots = asyncio.Semaphore(UNFINISHED_MAX)

    async def await_result(job: Job[list[Any]]) -> None:
        record("result", job=job.id, outputs=await job.aresult(timeout=600))
        slots.release()

    async with asyncio.TaskGroup() as waits:
        while not os.path.exists("gate"):
            await slots.acquire()
            job = await parent.aenqueue(json.loads(os.environ["SCRIPT"]))
            record("enqueued", job=job.id)
            waits.create_task(await_result(job))
            await asyncio.sleep(INTERVAL)


asyncio.run(main())
