"""Adds middleware, hooks and follow-ups to the app, and records their calls. hooks.mjs mirrors it."""

import os
import time

from app import TICK, app, declare, record
from mortarmq.tasks import current_job, provide

app.on_start(lambda: record("on_start"))
app.on_stop(lambda: record("on_stop"))


@app.middleware
def session(job):
    fields = {"job": job.id, "attempt": job.attempt}
    record("enter", **fields, task=job.task, arguments=job.arguments, is_last=job.is_last_attempt)
    try:
        yield f"session {job.attempt} of {job.id}"
    except BaseException:
        record("rollback", **fields)
        raise
    record("commit", **fields)


@app.on_dead
def report(job):
    details = {"task": job.task, "arguments": job.arguments, "attempts": job.attempts, "reason": job.reason}
    record("on_dead", job=job.id, error=job.error, **details)
    if os.environ.get("HOLD_ON_DEAD"):
        wait_for_gate()


@app.task(backoff=TICK)
def provided(does: str, db: str = provide(session)) -> str:
    if current_job().attempt == 1:
        raise ValueError("the first attempt fails")
    return db


@app.task(lease=int(os.environ["LEASE_S"]), backoff=TICK, max_backoff=TICK)
def parent(does: str) -> str:
    job = current_job()
    child.follow_up(does="work", other=job.id)
    record("follow_up", job=job.id)
    if does == "hold":
        wait_for_gate()
    return "done"


def wait_for_gate():
    while not os.path.exists("gate"):
        time.sleep(TICK)


child = declare("child")
declare("once", max_attempts=1)
declare("once_timed", max_attempts=1, timeout=1)
