"""Publishes to the topics `down` and `up` at the same time, and waits only for `up`. spreader.mjs mirrors it."""

import asyncio
import os
import threading

from mortarmq import AsyncClient, Client

ROUNDS = 10


def with_threads():
    client = Client(timeout=600)
    for number in range(ROUNDS):
        threading.Thread(target=client.publish, args=("down", number)).start()
        client.publish("up", number)


async def with_asyncio():
    async with AsyncClient(timeout=600) as client, asyncio.TaskGroup() as group:
        for number in range(ROUNDS):
            group.create_task(client.publish("down", number))
            await group.create_task(client.publish("up", number))


if os.environ["ASYNC"]:
    asyncio.run(with_asyncio())
else:
    with_threads()
