"""Records the events of the jobs in the file `cursors`, each after its id there. follower.mjs mirrors it."""

import asyncio
import json
import os
import threading
from pathlib import Path

from app import record
from mortarmq.tasks import App

app = App()
cursors = json.loads(Path("cursors").read_text())


def note(job, event):
    record("event", job=job, id=event.id, type=event.type, step=event.step, value=event.value)


def follow(job):
    for event in app.job(job).events(after=cursors[job]):
        note(job, event)


async def afollow(job):
    async for event in app.job(job).aevents(after=cursors[job]):
        note(job, event)


async def main():
    await asyncio.gather(*map(afollow, cursors))
    await app.aclose()


if os.environ["ASYNC"]:
    asyncio.run(main())
else:
    for job in cursors:
        threading.Thread(target=follow, args=[job]).start()
