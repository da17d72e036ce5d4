"""A client on a follower, while leaders are killed with SIGKILL."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import aio_pika
import pika
import pytest

from harness import until
from harness.nodes import Cluster, running
from support import declare, exists

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

KILLS = 20
WINDOW = 32
WORKERS = 8


def kill_leader(cluster, spared):
    def other_leader():
        if (leader := cluster.leader()) is not spared:
            return leader
        spared.cli("leader", "transfer", str((spared.config["node_id"] + 1) % 3))
        return None

    until(other_leader).kill()
    cluster.leader()
    cluster.heal()


async def run_client(cluster, node):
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
        for _ in range(KILLS):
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


def test_a_client_on_a_follower_sees_only_pauses(tmp_path):
    cluster = Cluster(tmp_path, amqp=True)
    with running(*cluster.nodes):
        sent, received = asyncio.run(run_client(cluster, cluster.followers()[0]))
        exchange = cluster.leader().http("GET", "/v1/exchanges/events").json()

    print(f"{sent} messages across {KILLS} kills")
    assert received == dict.fromkeys(received, list(range(sent)))
    assert (exchange["received"], exchange["routed"], exchange["copies"]) == (sent, sent, 2 * sent)


def relay(connection, queue, body):
    """Passes a message through a get, a commit, an exclusive consumer and a close, each of which must happen once."""
    with connection.channel() as channel:
        temporary = channel.queue_declare("", exclusive=True, auto_delete=True).method.queue
        channel.basic_publish("", queue, body)
        channel.tx_select()

        method, _, received = channel.basic_get(queue)
        assert (received, method.message_count, method.redelivered) == (body, 0, False)
        channel.basic_ack(method.delivery_tag)
        channel.basic_publish("", temporary, body)
        channel.tx_commit()

        method, _, received = next(channel.consume(temporary, exclusive=True))
        channel.basic_qos(prefetch_count=2, global_qos=True)
        channel.basic_ack(method.delivery_tag)
        channel.tx_commit()
        assert (received, method.redelivered, channel.get_waiting_message_count()) == (body, False, 0)

    return temporary


def test_synchronous_methods_take_effect_once(tmp_path):
    def work():
        parameters = pika.URLParameters(node.amqp_url)
        with pika.BlockingConnection(parameters) as connection, pika.BlockingConnection(parameters) as observer:
            queue = declare(connection.channel())
            count = 0
            while not killing.done():
                temporary = relay(connection, queue, b"%d" % count)
                assert not exists(observer, temporary)
                count += 1
        until(lambda: node.balance(queue) == {"produced": count, "delivered": count})

    cluster = Cluster(tmp_path, amqp=True)
    with running(*cluster.nodes), ThreadPoolExecutor(WORKERS + 1) as pool:
        node = cluster.followers()[0]
        killing = pool.submit(lambda: [kill_leader(cluster, node) for _ in range(KILLS)])

        for future in [killing, *(pool.submit(work) for _ in range(WORKERS))]:
            future.result()
