"""Queues that move between two shards. The clients do not retry."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import until
from support.clients import client
from support.queues import bodies


@pytest.fixture(scope="module")
def sqs(_shared_cluster):
    _shared_cluster.add_shard()
    return client(_shared_cluster.followers()[0].endpoint)


def test_handles_and_deduplication_ids_survive_a_move(cluster, create):
    queue = create(fifo=True)
    first = queue.send("a", MessageDeduplicationId="once")
    message = queue.take()

    cluster.move(queue.name)

    assert queue.send("a", MessageDeduplicationId="once")["MessageId"] == first["MessageId"]
    assert queue.receive() == []
    queue.delete(message)
    assert cluster.leader().balance(queue.name) == {"produced": 1, "delivered": 1}


def test_a_long_poll_follows_its_queue(cluster, create):
    queue = create()
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(queue.receive, WaitTimeSeconds=20)
        cluster.move(queue.name)
        queue.send("after")

        assert bodies(poll.result()) == ["after"]


def test_a_redrive_policy_joins_queues_of_two_shards(cluster, create):
    source, target = create(), create()
    for shard, queue in enumerate([source, target]):
        cluster.leader().rows("topics", "move", queue.name, "--shard", str(shard))

    source.configure(RedrivePolicy=target.redrive_policy())
    source.send("poison")
    until(lambda: not source.receive(VisibilityTimeout=0))

    target.await_counts(1, 0, 0)
