"""The app of the tests of outages and stalls, which outages.mjs mirrors. With ASYNC, the task `order` is `async`.

A job waits before the step NAME while the file `NAME.before` exists, and inside it while `NAME.inside` does. Only the
first worker waits, and it does not look whether its job must stop.
"""

import asyncio
import contextvars
import os
import time
from concurrent.futures import ThreadPoolExecutor

from app import TICK, record
from mortarmq.tasks import App, current_job, step

OPTIONS = {"lease": int(os.environ["LEASE_S"]), "backoff": 0.05}

app = App()


def note(event, name=""):
    record(event, job=current_job().id, name=name)


def pause(file):
    while os.environ["WORKER"] == "0" and os.path.exists(file):
        time.sleep(TICK)


def work(name):
    note("began", name)
    pause(f"{name}.inside")
    note("worked", name)


def run_step(name):
    note("reached", name)
    pause(f"{name}.before")
    step.run(name, work, name)


async def run_step_async(name):
    note("reached", name)
    await asyncio.to_thread(pause, f"{name}.before")
    await step.arun(name, asyncio.to_thread, work, name)


def order_blocking(does: list[list[str]]) -> None:
    """The steps of each inner list run at once."""
    for first, *others in does:
        with ThreadPoolExecutor() as threads:
            calls = [threads.submit(contextvars.copy_context().run, run_step, name) for name in others]
            run_step(first)
        for call in calls:
            call.result()


async def order_async(does: list[list[str]]) -> None:
    for names in does:
        await asyncio.gather(*map(run_step_async, names))


timeout = {"timeout": int(os.environ["TIMEOUT_S"])} if "TIMEOUT_S" in os.environ else {}
app.task(order_async if os.environ.get("ASYNC") else order_blocking, name="order", **OPTIONS, **timeout)


@app.task(**OPTIONS)
def mail(does: str) -> None:
    work(does)


@app.task(**OPTIONS)
def report(does: str) -> str:
    work(does)
    return does


@app.task(**OPTIONS)
def invoice(does: str) -> str:
    work(does)
    mail.follow_up("receipt")
    return does


@app.task(**OPTIONS, **timeout)
def campaign(does: str) -> None:
    work(does)
    step.start("send", mail, "offer")


@app.task(**OPTIONS)
def export(does: str) -> None:
    step.progress(0)
    work(does)


@app.task(**OPTIONS)
def hang(does: str) -> None:
    note("began", does)
    if os.path.exists(f"{does}.inside"):
        time.sleep(600)


if count := int(os.environ.get("MORE_TASKS", 0)):
    for index in range(count):
        app.task(lambda: None, name=f"more{index}")
    app.on_dead(lambda job: None)
