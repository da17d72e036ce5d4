"""A client on a follower, while leaders are killed with SIGKILL or its queues move between shards."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import aio_pika
import pika
import pytest

from harness import until
from harness.nodes import Cluster, running
from support import declare, drain, exists, get

pytestmark = pytest.mark.timeout(600)

KILLS = 20
MOVES = 6
WINDOW = 32
WORKERS = 8


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, amqp=True)
    with running(*cluster.nodes):
        yield cluster


def kill_leader(cluster, spared):
    def other_leader():
        if (leader := cluster.leader()) is not spared:
            return leader
        spared.cli("leader", "transfer", str((spared.config["node_id"] + 1) % 3))
        return None

    until(other_leader).kill()
    cluster.leader()
    cluster.heal()


async def run_client(node, disturb, times):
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
        for _ in range(times):
            disturbing = asyncio.create_task(asyncio.to_thread(disturb))
            while not disturbing.done():
                messages = [aio_pika.Message(b"%d" % number) for number in range(sent, sent + WINDOW)]
                await asyncio.gather(*(exchange.publish(message, "") for message in messages))
                sent += WINDOW
            await disturbing

        def is_settled():
            return all(node.balance(name) == {"produced": sent, "delivered": sent} for name in received)

        await asyncio.to_thread(until, is_settled)
        return sent, received


def assert_only_pauses(node, disturb, times):
    sent, received = asyncio.run(run_client(node, disturb, times))
    exchange = node.http("GET", "/v1/exchanges/events").json()

    assert received == dict.fromkeys(received, list(range(sent)))
    assert (exchange["received"], exchange["routed"], exchange["copies"]) == (sent, sent, 2 * sent)


@pytest.mark.long
def test_a_client_on_a_follower_sees_only_pauses(cluster):
    node = cluster.followers()[0]
    assert_only_pauses(node, lambda: kill_leader(cluster, node), KILLS)


def test_a_move_is_only_a_pause(cluster):
    cluster.add_shard()
    assert_only_pauses(cluster.followers()[0], lambda: cluster.move("durable"), MOVES)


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


def relay_during(node, queues, disturb):
    def work(queue):
        parameters = pika.URLParameters(node.amqp_url)
        with pika.BlockingConnection(parameters) as connection, pika.BlockingConnection(parameters) as observer:
            count = 0
            while not disturbing.done():
                temporary = relay(connection, queue, b"%d" % count)
                assert not exists(observer, temporary)
                count += 1
        until(lambda: node.balance(queue) == {"produced": count, "delivered": count})

    with ThreadPoolExecutor(len(queues) + 1) as pool:
        disturbing = pool.submit(disturb)
        for future in [*(pool.submit(work, queue) for queue in queues), disturbing]:
            future.result()


def declare_queues(node, count):
    with pika.BlockingConnection(pika.URLParameters(node.amqp_url)) as connection:
        return [declare(connection.channel()) for _ in range(count)]


@pytest.mark.long
def test_synchronous_methods_take_effect_once(cluster):
    node = cluster.followers()[0]
    relay_during(node, declare_queues(node, WORKERS), lambda: [kill_leader(cluster, node) for _ in range(KILLS)])


def test_a_transaction_brings_its_queues_into_one_shard(cluster):
    node = cluster.followers()[0]
    queues = declare_queues(node, 3)
    cluster.add_shard()
    for queue in queues:
        cluster.move(queue)

    relay_during(node, queues, lambda: time.sleep(3))


def test_a_transaction_gathers_three_families_beside_the_largest(cluster):
    node = cluster.followers()[0]
    small, *large = declare_queues(node, 3)
    cluster.add_shard()

    with pika.BlockingConnection(pika.URLParameters(node.amqp_url)) as connection:
        channel = connection.channel()
        channel.basic_publish("", small, b"job")
        for name in large:
            channel.exchange_declare(name, "fanout")
            channel.queue_bind(name, name)
        cluster.move(large[1])

        channel.tx_select()
        channel.basic_ack(get(channel, small)[0].delivery_tag)
        for name in large:
            channel.basic_publish(name, "", b"result")
        channel.tx_commit()

        assert [drain(channel, name) for name in large] == [[b"result"]] * 2


def test_a_publish_waits_for_an_alternate_in_another_shard(cluster):
    node = cluster.followers()[0]
    (queue,) = declare_queues(node, 1)
    cluster.add_shard()

    with pika.BlockingConnection(pika.URLParameters(node.amqp_url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("last", "fanout")
        channel.queue_bind(queue, "last")
        cluster.move(queue)

        for name, alternate in [("first", "second"), ("second", "last")]:
            channel.exchange_declare(name, arguments={"alternate-exchange": alternate})
        channel.basic_publish("first", "", b"unbound")

        assert drain(channel, queue) == [b"unbound"]
