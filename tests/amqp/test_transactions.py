"""`tx.commit` and `tx.rollback`."""

import pytest

from support import declare, drain, get, ready, refused


@pytest.fixture
def transacting(connection):
    channel = connection.channel()
    channel.tx_select()
    return channel


@pytest.fixture
def tag(confirming, transacting, queue):
    """An unacked delivery on the transacting channel."""
    confirming.basic_publish("", queue, b"input")
    return get(transacting, queue)[0].delivery_tag


def test_only_a_commit_publishes(channel, transacting, queue):
    transacting.tx_commit()
    transacting.basic_publish("", queue, b"rolled back")
    transacting.tx_rollback()

    transacting.basic_publish("", queue, b"committed")
    assert ready(transacting, queue) == 0
    transacting.tx_commit()

    transacting.basic_publish("", queue, b"abandoned")
    transacting.close()
    assert drain(channel, queue) == [b"committed"]


def test_a_commit_spans_queues_and_kinds_of_settle(confirming, transacting, queue):
    sources = [declare(confirming) for _ in range(3)]
    for source in sources:
        confirming.basic_publish("", source, b"input")
        get(transacting, source)
    confirming.queue_bind(queue, "amq.direct", queue)

    transacting.basic_ack(1)
    transacting.basic_reject(2, requeue=False)
    transacting.basic_nack(3)
    transacting.basic_publish("", queue, b"first")
    transacting.basic_publish("amq.direct", queue, b"second")
    assert ready(transacting, sources[2]) == 0

    transacting.tx_commit()
    assert ready(transacting, sources[2]) == 1
    transacting.close()
    assert [drain(confirming, name) for name in (*sources, queue)] == [[], [], [b"input"], [b"first", b"second"]]


def test_a_rollback_leaves_a_delivery_unacked(channel, transacting, queue, tag):
    transacting.basic_ack(tag)
    transacting.tx_rollback()
    assert ready(transacting, queue) == 0

    transacting.basic_ack(tag)
    transacting.tx_commit()
    transacting.close()
    assert ready(channel, queue) == 0


def test_a_close_requeues_an_uncommitted_ack(channel, transacting, queue, tag):
    transacting.basic_ack(tag)
    transacting.close()

    assert drain(channel, queue) == [b"input"]


def test_an_ack_on_a_deleted_queue_commits(channel, transacting, queue, tag):
    channel.queue_delete(queue)
    channel.queue_declare(queue, durable=True)

    transacting.basic_ack(tag)
    transacting.basic_publish("", queue, b"output")
    transacting.tx_commit()
    assert drain(channel, queue) == [b"output"]


def test_a_return_precedes_commit_ok(transacting, name):
    returned = []
    transacting._impl.add_on_return_callback(lambda *message: returned.append(message[-1]))

    transacting.basic_publish("", name, b"unroutable", mandatory=True)
    transacting.tx_commit()
    assert returned == [b"unroutable"]


@pytest.mark.usefixtures("node")
def test_a_refused_commit_changes_nothing(channel, transacting, queue, tag):
    small = declare(channel, max_length=1, overflow="reject-publish")
    transacting.basic_ack(tag)
    for target in (queue, small, small):
        transacting.basic_publish("", target, b"output")

    with refused(406):
        transacting.tx_commit()
    assert drain(channel, queue) + drain(channel, small) == [b"input"]


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(("count", "size"), [(1024, 0), (15, 1 << 20)])
def test_limits(channel, transacting, queue, count, size):
    def commit(count):
        for _ in range(count):
            transacting._impl.basic_publish("", queue, bytes(size))
        transacting.tx_commit()

    commit(count)
    with refused(406, "at most"):
        commit(count + 1)
    assert ready(channel, queue) == count


def test_misuse(connection, confirming, transacting):
    for call in (
        connection.channel().tx_commit,
        connection.channel().tx_rollback,
        confirming.tx_select,
        transacting.confirm_delivery,
    ):
        with refused(406):
            call()
