"""A client on a follower, while leaders are killed with SIGKILL."""

import asyncio

import aio_pika
import pytest

from harness import until
from harness.nodes import Cluster, running

WINDOW = 32


def kill_leader(cluster, spared):
    def other_leader():
        if (leader := cluster.leader()) is not spared:
            return leader
        spared.cli("leader", "transfer", str((spared.config["node_id"] + 1) % 3))
        return None

    until(other_leader).kill()
    cluster.leader()
    cluster.heal()


async def run_client(cluster, node, kills):
    """Returns the number of confirmed messages, and those that each of two bound queues has delivered."""
    async with await aio_pika.connect(node.amqp_url) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=WINDOW)
        exchange = await channel.declare_exchange("events", "fanout")

        received = {"durable": [], "exclusive": []}
        for name, numbers in received.items():

            async def receive(message, numbers=numbers):
                numbers.append(int(message.body))
                await message.ack()

            queue = await channel.declare_queue(name, **{name: True})
            await queue.bind(exchange)
            await queue.consume(receive)

        sent = 0
        for _ in range(kills):
            killing = asyncio.create_task(asyncio.to_thread(kill_leader, cluster, node))
            while not killing.done():
                messages = [aio_pika.Message(b"%d" % number) for number in range(sent, sent + WINDOW)]
                await asyncio.gather(*(exchange.publish(message, "") for message in messages))
                sent += WINDOW
            await killing

        def is_settled():
            return all(node.balance(name) == {"produced": sent, "delivered": sent} for name in received)

        await asyncio.to_thread(until, is_settled)
        return sent, received


@pytest.mark.timeout(600)
@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.long)])
def test_a_client_on_a_follower_sees_only_pauses(tmp_path, kills):
    cluster = Cluster(tmp_path, amqp=True)
    with running(*cluster.nodes):
        sent, received = asyncio.run(run_client(cluster, cluster.followers()[0], kills))
        exchange = cluster.leader().http("GET", "/v1/exchanges/events").json()

    print(f"{sent} messages across {kills} kills")
    assert received == dict.fromkeys(received, list(range(sent)))
    assert (exchange["received"], exchange["routed"], exchange["copies"]) == (sent, sent, 2 * sent)
