"""Awaits all jobs of the file `ids` at once, and prints their results. caller.mjs mirrors it."""

import asyncio
import json
import os
from contextlib import suppress
from pathlib import Path

from mortarmq import Client
from mortarmq.tasks import App


async def main():
    app = App(Client(timeout=float(os.environ["CLIENT_TIMEOUT_S"])))
    jobs = [app.job(job_id) for job_id in Path("ids").read_text().split()]
    # A proxy's error is an outage only for a client that has reached the broker.
    with suppress(TimeoutError):
        await jobs[0].aresult(timeout=0.1)

    waits = [asyncio.create_task(job.aresult(timeout=600)) for job in jobs]
    await asyncio.sleep(0)
    print("waiting", flush=True)
    print(json.dumps(await asyncio.gather(*waits)))


asyncio.run(main())
