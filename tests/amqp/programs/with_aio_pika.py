"""The patterns of test_tutorials.py, with aio-pika."""

import asyncio
import sys

from aio_pika import Message, connect_robust
from aio_pika.patterns import JsonRPC


async def listen(queue):
    """Starts a consumer, and returns a function that waits for so many bodies."""
    bodies = asyncio.Queue()

    async def receive(message):
        await message.ack()
        bodies.put_nowait(message.body.decode())

    async def take(count):
        return " ".join([await bodies.get() for _ in range(count)])

    await queue.consume(receive)
    return take


async def upper(*, text):
    return text.upper()


async def main():
    async with await connect_robust(sys.argv[1]) as connection:
        channel = await connection.channel()

        take = await listen(await channel.declare_queue("aio.hello"))
        await channel.default_exchange.publish(Message(b"world"), "aio.hello")
        print("hello:", await take(1))

        queue = await channel.declare_queue("aio.work", durable=True)
        workers = [await listen(queue), await listen(queue)]
        for body in "1234":
            await channel.default_exchange.publish(Message(body.encode(), delivery_mode=2), queue.name)
        print("work:", " | ".join([await take(2) for take in workers]))

        for kind, pattern, count in [("fanout", "", 3), ("direct", "b.x", 1), ("topic", "a.*", 2)]:
            exchange = await channel.declare_exchange(kind, kind)
            queue = await channel.declare_queue(exclusive=True)
            await queue.bind(exchange, pattern)
            take = await listen(queue)
            for key in ("a.x", "b.x", "a.y"):
                await exchange.publish(Message(key.encode()), key, mandatory=False)
            print(f"{kind}:", await take(count))

        rpc = await JsonRPC.create(channel)
        await rpc.register("upper", upper, auto_delete=True)
        print("rpc:", await rpc.proxy.upper(text="ping"))


asyncio.run(main())
