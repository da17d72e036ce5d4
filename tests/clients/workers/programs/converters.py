"""Adds tasks that start programs to the app. converters.mjs mirrors it.

A job's first run starts a shell command, which calls converter.sh. Each later run returns the converters of that job
that are alive.
"""

import asyncio
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from app import TICK, app, record
from mortarmq.tasks import Reject, current_job

OPTIONS = {"lease": int(os.environ["LEASE_S"]), "backoff": TICK, "max_backoff": TICK, "max_attempts": 5}


def converters(name):
    return Path(f"{name}.pids").read_text().split() if os.path.exists(f"{name}.pids") else []


def survivors(name):
    alive = []
    for pid in converters(name):
        with suppress(OSError):
            alive += [pid] if ") Z " not in Path(f"/proc/{pid}/stat").read_text() else []
    return alive


def blocking(does: str, name: str, command: str) -> list[str]:
    record("convert", job=current_job().id)
    if converters(name):
        return survivors(name)

    status = subprocess.run(command, shell=True).returncode
    while not converters(name):
        time.sleep(TICK)
    return end(does, status)


async def awaiting(does: str, name: str, command: str) -> list[str]:
    record("convert", job=current_job().id)
    if converters(name):
        return survivors(name)

    status = await (await asyncio.create_subprocess_shell(command)).wait()
    while not converters(name):
        await asyncio.sleep(TICK)
    return end(does, status)


def end(does, status):
    if does == "reject":
        raise Reject("the converter has failed")
    if does == "raise" or status:
        raise ValueError("the converter has failed")
    return []


app.task(name="convert", **OPTIONS)(blocking)
app.task(name="convert_async", **OPTIONS)(awaiting)
app.task(name="convert_timed", timeout=2, **OPTIONS)(blocking)
app.task(name="convert_timed_async", timeout=2, **OPTIONS)(awaiting)


@app.task(max_attempts=1, timeout=1)
def slow_to_stop(does: str) -> None:
    """Stops only when the file `stop` exists. Its thread gets one exception at most."""
    with suppress(BaseException):
        wait_for_stop()
    wait_for_stop()


def wait_for_stop():
    while not os.path.exists("stop"):
        time.sleep(TICK)


@app.task(max_attempts=1)
def hurry(does: str):
    return [Future()]


@app.task
def greet(does: str) -> bool:
    sys.stdout.write("hello from a job\n")
    return threading.current_thread() is threading.main_thread()
