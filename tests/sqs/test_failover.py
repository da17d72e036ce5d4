"""Three nodes, with SIGKILL. Clients connect through a load balancer and use the retries of their SDK."""

import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from botocore.exceptions import ClientError

from harness import until
from harness.proxy import proxy_to
from support.clients import client
from support.queues import INVALID, Queue, assert_error, bodies, fresh_name, rejected
from support.workers import lines, produce, worker

pytestmark = pytest.mark.long

KILLS = 3


@pytest.fixture
def proxy(cluster):
    with proxy_to(*(node.ports["sqs"] for node in cluster.nodes)) as proxy:
        yield proxy


@pytest.fixture
def sqs(proxy):
    return client(proxy.endpoint, attempts=12)


def under_leader_kills(cluster, queue, send, consume):
    """Calls `send(n)` and `consume()` in a thread each while leaders die, and returns the number of sends.

    `consume` returns the number of messages that it deleted. Some are deleted before and after each kill.
    """
    sent = deleted = 0
    is_sending = is_running = True

    def producer():
        nonlocal sent
        while is_sending:
            send(sent)
            sent += 1
            time.sleep(0.01)

    def consumer():
        nonlocal deleted
        while is_running:
            deleted += consume()

    def await_deleted(count):
        def is_reached():
            for future in futures:
                if future.done():
                    future.result()
            return deleted >= count

        until(is_reached, 90)

    with ThreadPoolExecutor() as pool:
        futures = [pool.submit(producer), pool.submit(consumer)]
        try:
            for _ in range(KILLS):
                await_deleted(deleted + 20)
                cluster.fail_over()
            is_sending = False
            futures[0].result()
            await_deleted(sent)
        finally:
            is_sending = is_running = False
        futures[1].result()
    assert cluster.leader().balance(queue.name) == {"produced": sent, "delivered": sent}
    return sent


def test_p6_each_send_is_stored_once_and_a_deleted_message_never_returns(cluster, create):
    queue, deleted = create(VisibilityTimeout=1), set()

    def consume():
        messages = queue.receive(WaitTimeSeconds=1)
        for message in messages:
            assert int(message["Body"]) not in deleted
            queue.delete(message)
            deleted.add(int(message["Body"]))
        return len(messages)

    sent = under_leader_kills(cluster, queue, lambda n: queue.send(str(n)), consume)
    assert deleted == set(range(sent))


def test_p8_a_fifo_group_keeps_its_order(cluster, create):
    queue, next_numbers = create(fifo=True, VisibilityTimeout=2), [0, 1, 2]

    def consume():
        count = 0
        for message in queue.receive(WaitTimeSeconds=1):
            group = int(message["Attributes"]["MessageGroupId"])
            assert int(message["Body"]) == next_numbers[group]
            try:
                queue.delete(message)
            except ClientError as error:
                # The lease has expired, so the rest of the batch comes again.
                assert_error(error, INVALID)
                break
            next_numbers[group] += 3
            count += 1
        return count

    sent = under_leader_kills(cluster, queue, lambda n: queue.send(str(n), MessageGroupId=str(n % 3)), consume)
    assert sorted(next_numbers) == [sent, sent + 1, sent + 2]


@pytest.mark.parametrize("fifo", [False, True])
def test_a_request_whose_response_was_lost_takes_effect_once(cluster, proxy, sqs, create, fifo):
    def with_lost_response(call, *arguments):
        proxy.drop_response.set()
        call(*arguments)
        assert not proxy.drop_response.is_set()

    queue = create(fifo=fifo)
    with_lost_response(queue.send, "single")
    with_lost_response(queue.fill, ["a", "b"])
    with_lost_response(queue.delete, queue.take())
    assert bodies(queue.drain()) == ["a", "b"]
    assert cluster.leader().balance(queue.name) == {"produced": 3, "delivered": 3}


def test_a_move_task_moves_each_message_once(cluster, sqs, create):
    target, contents = create(), [str(n) for n in range(120)]
    source = create(RedrivePolicy=target.redrive_policy())
    source.fill(contents)
    until(lambda: not source.receive(VisibilityTimeout=0))
    target.await_counts(120, 0, 0)
    sqs.start_message_move_task(SourceArn=target.arn, MaxNumberOfMessagesPerSecond=20)
    moved = [0]
    while len(moved) <= KILLS and moved[-1] < 120:
        until(lambda: source.counts()[0] > moved[-1])
        moved.append(source.counts()[0])
        cluster.fail_over()
    assert moved[1] < 120, "the task ended before the first kill"
    task = target.await_move_task()
    assert (task["Status"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", 120)
    assert bodies(source.drain()) == contents
    assert cluster.leader().balance(target.name) == {"produced": 120, "dropped": 120}


def test_a_failover_keeps_handles_and_fails_no_poll(cluster):
    first, second = (client(node.endpoint) for node in cluster.followers())
    queue = Queue.create(first, fifo=True, VisibilityTimeout=600)
    queue.send()
    message = queue.take()
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(queue.receive, WaitTimeSeconds=3)
        time.sleep(0.3)
        cluster.fail_over()
        assert poll.result() == []
    Queue(second, queue.name).delete(message)
    assert queue.counts() == (0, 0, 0)


def test_celery_survives_kills_of_the_leader_and_of_a_worker(cluster, proxy, tmp_path):
    name, done = fresh_name(), tmp_path / "done"
    produce(proxy.endpoint, name, "for n in range(500): (stall if n == 250 else record).delay(n)")
    with ExitStack() as stack:
        workers = [stack.enter_context(worker(proxy.endpoint, name, tmp_path)) for _ in range(2)]
        until(lambda: len(lines(done)) >= 20)
        cluster.leader().kill()
        (pid,) = until(lambda: lines(tmp_path / "stalled"), 90)
        (stalled,) = (process for process in workers if process.pid == int(pid))
        stalled.kill()
        until(lambda: cluster.leader().balance(name) == {"produced": 500, "delivered": 500}, 90)
    assert set(lines(done)) == {str(n) for n in range(500)}
    assert [row["difference"] for row in cluster.leader().rows("balance", name)] == [0]


def test_p2_a_delete_that_cannot_commit_has_an_unknown_outcome(cluster):
    name = Queue.create(client(cluster.leader().endpoint)).name
    # The leader may notice that it is alone before the delete arrives. Then it is refused, and this tries again.
    for attempt in itertools.count():
        cluster.heal()
        followers, queue = cluster.followers(), Queue(client(cluster.leader().endpoint), name)
        queue.send()
        message = queue.take()
        for node in followers:
            node.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(ClientError) as caught:
                queue.delete(message)
        finally:
            for node in followers:
                node.send_signal(signal.SIGCONT)
        if caught.value.response["Error"]["Code"] != "ServiceUnavailable" or attempt == 5:
            break
    assert_error(caught.value, "InternalError")


def test_without_a_majority_requests_get_503(cluster):
    survivor, other = cluster.followers()
    queue = Queue.create(client(survivor.endpoint), VisibilityTimeout=600)
    queue.send()
    message = queue.take()
    cluster.leader().kill()
    other.kill()
    until(lambda: not survivor.is_ready())

    def assert_unavailable(call):
        with rejected("ServiceUnavailable"):
            call()

    with ThreadPoolExecutor() as pool:
        calls = queue.send, queue.receive, queue.purge_queue, lambda: queue.delete(message)
        list(pool.map(assert_unavailable, calls))
    cluster.heal()
    assert queue.counts() == (0, 1, 0)


def test_a_follower_that_was_paused_uses_the_new_attributes(cluster):
    follower, queue = cluster.followers()[0], Queue.create(client(cluster.leader().endpoint), fifo=True)
    remote = Queue(client(follower.endpoint), queue.name)
    for body in "abcde":
        queue.configure(ContentBasedDeduplication=False)
        remote.attributes()
        follower.send_signal(signal.SIGSTOP)
        with ThreadPoolExecutor() as pool:
            try:
                queue.configure(ContentBasedDeduplication=True)
                sent = pool.submit(remote.send_message, MessageBody=body, MessageGroupId="g")
                time.sleep(0.05)  # Lets the request reach the follower before the change does.
            finally:
                follower.send_signal(signal.SIGCONT)
        assert sent.result()["MessageId"]
