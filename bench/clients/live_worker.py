"""The Python worker of `live.py`, which describes the arguments."""

import asyncio
import sys
import time

from mortarmq import Client
from mortarmq.tasks import App, TaskWorker, step

port, slots = map(int, sys.argv[1:])
app = App(Client(f"http://127.0.0.1:{port}"))


@app.task
async def wait() -> float:
    await step.await_for_signal("wait", "go")
    return time.time()


@app.task
async def speak(words: int, interval: float) -> None:
    for _ in range(words):
        step.emit(time.time())
        await asyncio.sleep(interval)


TaskWorker(app, concurrency=slots).run()
