"""Job ids, waiting for a job, lists, batches of changes, and the controls of a schedule."""

import json
import math
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from mortarmq import (
    ConflictError,
    InvalidRequestError,
    JobConflictError,
    NotFoundError,
    Outgoing,
    Published,
    Reject,
    UnavailableError,
)

STALE_PENDING = (200, {}, '{"stale":true,"state_name":"pending"}')
STALE_UNKNOWN = (404, {}, '{"stale":true,"error":"no such job","code":"UNKNOWN_JOB","outcome":"refused"}')


def reject(message):
    raise Reject("no")


def test_published_is_a_plain_named_tuple(client, topic):
    published = client.publish(topic, 1)
    assert published == Published(0, 1, False, client.peek(topic)[0].id, topic)
    assert published.id in repr(published)
    assert client.job(topic, json.loads(json.dumps(published)))["id"] == published.id


def test_one_id_everywhere(client, topic, drain):
    published = client.publish(topic, 1)
    seen = []
    drain(topic, lambda message: reject(seen.append(message.id)))

    (dead,) = client.list_dead_letters(topic)
    views = [client.job(published.id), client.job(published), client.job(topic, published)]
    assert {published.id} == {*seen, client.peek(topic)[0].id, dead.job_id, *(job["id"] for job in views)}


def test_changes_by_id(client, topic):
    job_id = client.publish(topic, 1, delay=60).id
    assert client.reschedule(job_id, 3600)["due_in_ms"] > 60_000
    assert client.reschedule(job_id, delay=7200)["due_in_ms"] > 3_600_000
    assert client.run_now(job_id)["state_name"] == "pending"
    assert client.cancel(job_id)["state_name"] == client.cancel(job_id)["state_name"] == "canceled"


def test_no_other_job_is_selected(client, topic):
    published = client.publish(topic, 1)
    with pytest.raises(ValueError, match=f"is in the topic '{topic}', not in 'other'"):
        client.cancel("other", published)
    with pytest.raises(InvalidRequestError):
        client.cancel("0:1")
    with pytest.raises(TypeError, match="pass an id without a topic"):
        client.cancel(topic, published.id)
    with pytest.raises(TypeError, match="needs a delay"):
        client.reschedule(topic, published)

    client.delete_topic(topic)
    client.create_topic(topic, partitions=1)
    assert client.publish(topic, 2)[:3] == published[:3]
    with pytest.raises(NotFoundError):
        client.cancel(published.id)


def test_retry_selects_exactly_its_job(client, topic, drain):
    jobs = client.publish_batch(topic, range(4))
    drain(topic, lambda message: message.json() % 2 and reject(message))
    with pytest.raises(JobConflictError, match="only a dead one"):
        client.retry(jobs[0].id)

    client.retry(topic, jobs[1])
    seen = []
    drain(topic, seen.append)
    assert [(it.id, it.attempt) for it in seen] == [(jobs[1].id, 1)]


def test_waiting_for_the_end(client, topic, drain):
    published = client.publish(topic, 1)
    started = time.monotonic()
    assert client.job(published, wait=0.2)["state_name"] == "pending"
    assert time.monotonic() - started >= 0.2

    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(client.job, published, wait=math.inf)
        drain(topic, lambda message: None)
        assert waiter.result()["state_name"] == "done"


def test_waiting_does_not_spin(connect, stub):
    stub.responses = [(200, {}, '{"state_name":"pending"}')]
    assert connect(stub.url).job("id", wait=0.5)["state_name"] == "pending"
    assert len(stub.requests) <= 4


@pytest.mark.parametrize("response", [STALE_PENDING, STALE_UNKNOWN], ids=["pending", "unknown"])
@pytest.mark.parametrize("wait", [1e-6, 1])
def test_waiting_leaves_a_stale_node(client, connect, broker, stub, topic, response, wait):
    client.cancel(published := client.publish(topic, 1))
    stub.responses = [response]
    assert connect([stub.url, broker.url]).job(published, wait=wait)["state_name"] == "canceled"


def test_waiting_outlasts_stale_nodes(connect, stub):
    stub.responses = [STALE_UNKNOWN]
    started = time.monotonic()
    with pytest.raises(UnavailableError):
        connect(stub.url, timeout=0.3).job("id", wait=0.8)
    assert time.monotonic() - started >= 0.75


def test_lists_have_pages(client, topic):
    delayed = [job.id for _ in range(2) for job in client.publish_batch(topic, [Outgoing(1, delay=3600)] * 600)]
    client.publish(topic, 1)
    assert [job["id"] for job in client.list_jobs(topic, "delayed")] == delayed
    assert list(client.list_jobs(topic, "dead")) == []
    assert [job["message"]["payload"] for job in client.list_jobs(topic, "pending")] == [1]
    assert ["message" in job for job in client.list_jobs(topic, "pending", include_messages=False)] == [False]
    assert "message" not in next(iter(client.list_jobs(topic, "delayed")))
    assert "message" in next(iter(client.list_jobs(topic, "delayed", include_messages=True)))


def test_batches_report_each_job(client, topic, drain):
    first, second = (job.id for job in client.publish_batch(topic, [Outgoing(1, delay=3600)] * 2))
    assert [it["status"] for it in client.cancel_batch([first, "malformed", first])] == [200, 400, 200]
    assert [it["status"] for it in client.run_now_batch([first, second])] == [409, 200]

    drain(topic, reject)
    assert [it["status"] for it in client.retry_batch([first, second])] == [409, 200]
    assert client.retry_batch([]) == []
    with pytest.raises(TypeError, match="list of job ids"):
        client.cancel_batch(first)


def test_an_idempotency_key_of_another_message_or_of_a_canceled_job_is_refused(client, topic):
    first = client.publish(topic, 1, idempotency_key="k")
    with pytest.raises(ConflictError, match="different message"):
        client.publish(topic, 2, idempotency_key="k")

    client.cancel(first, group="default")
    with pytest.raises(ConflictError, match=f"canceled job {first.id}"):
        client.publish(topic, 1, idempotency_key="k")

    batch = client.publish_batch(topic, [Outgoing(1, idempotency_key="k"), Outgoing(2)])
    assert [it.deduplicated for it in batch] == [True, False]


def test_a_repeated_call_may_order_its_keywords_and_sets_differently(app):
    @app.task
    def pay(order: int, tags: set[int]) -> None: ...

    once = pay.options(idempotency_key="k")
    assert once.enqueue(order=1, tags={0, 8}).id == once.enqueue(tags={8, 0}, order=1).id


def test_timestamp_as_a_duration_is_refused(client, topic):
    job = client.publish(topic, 1, delay=10 * 365 * 86_400)
    for call in (
        lambda now: client.publish(topic, 1, delay=now),
        lambda now: client.publish(topic, 1, ttl=now),
        lambda now: client.route("any", 1, delay=now),
        lambda now: client.reschedule(job, now),
        lambda now: client.pause(topic, duration=now),
    ):
        with pytest.raises(ValueError, match="looks like a timestamp"):
            call(time.time() + 60)
    assert len(client.peek(topic)) == 1


def test_schedule_controls(client, topic):
    client.set_schedule(topic, "yearly", "report", cron="@yearly")
    assert client.pause_schedule(topic, "yearly")["paused"]
    assert not client.resume_schedule(topic, "yearly")["paused"]

    first, second = (client.run_schedule(topic, "yearly", idempotency_key="é") for _ in range(2))
    assert (first[:3], second[:3]) == ((0, 1, False), (0, 1, True))
    assert [(it.id, it.text) for it in client.peek(topic)] == [(first.id, "report")]
