"""A FastAPI app whose routes enqueue jobs and wait for them, from the event loop and from its thread pool."""

import asyncio
from contextlib import asynccontextmanager

from fastapi import FastAPI
from pydantic import BaseModel

from mortarmq.tasks import App

queue = App()


class Order(BaseModel):
    prices: list[int]


@queue.task
async def total(order: Order) -> int:
    return sum(order.prices)


@asynccontextmanager
async def lifespan(_: FastAPI):
    yield
    await queue.aclose()


api = FastAPI(lifespan=lifespan)


@api.get("/loop")
async def loop() -> str:
    return type(asyncio.get_running_loop()).__module__


@api.post("/async")
async def total_on_the_loop(order: Order) -> int:
    return await (await total.aenqueue(order)).aresult(120)


@api.post("/blocking")
def total_on_a_thread(order: Order) -> int:
    return total.enqueue(order).result(120)
