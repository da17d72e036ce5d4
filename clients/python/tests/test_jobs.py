"""One job, priorities, pausing and schedules."""

import json
import time
from datetime import timedelta
from zoneinfo import ZoneInfo

import pytest

from harness import until
from harness.proxy import proxy_to
from mortarmq import (
    ConflictError,
    InvalidRequestError,
    JobConflictError,
    Message,
    NotFoundError,
    Outgoing,
    Publish,
    Retry,
)


def test_cancel_and_run_now(client, topic, drain):
    first, second = client.publish_batch(topic, [Outgoing(text, delay=3600) for text in "ab"])
    assert client.job(topic, first)["state_name"] == "delayed"
    assert 3_600_000 < client.reschedule(topic, second, timedelta(hours=2))["due_in_ms"] <= 7_200_000

    assert client.cancel(topic, first)["state_name"] == "canceled"
    assert client.cancel(topic, json.loads(json.dumps(first)))["state_name"] == "canceled"
    client.run_now(topic, (second.partition, second.sequence))

    seen = []
    drain(topic, seen.append)
    assert [it.text for it in seen] == ["b"]
    with pytest.raises(JobConflictError) as raised:
        client.cancel(topic, seen[0])
    assert raised.value.state == "acked"


def test_status_of_a_retry(client, topic, start):
    client.create_group(topic, "other")
    published = client.publish(topic, 1)

    def handle(message):
        raise Retry("busy", delay=timedelta(hours=1))

    start(topic, handle, group="other")
    until(lambda: client.job(topic, published, group="other")["state_name"] == "retrying")

    job = client.job(topic, published, group="other")
    assert (job["attempts"], job["last_error"]) == (1, "busy")
    assert client.job(topic, published, group="default")["state_name"] == "pending"


def test_cancel_survives_a_lost_response(client, connect, broker, topic):
    published = client.publish(topic, 1)
    with proxy_to(int(broker.url.rpartition(":")[2])) as proxy:
        proxy.drop_response.set()
        assert connect(proxy.endpoint).cancel(topic, published)["state_name"] == "canceled"


def test_bad_position_is_named(client, topic):
    for position in ["0:1", 1, None, (0, "1"), (0, 0), [(0, 1), (0, 2)]]:
        with pytest.raises((TypeError, ValueError), match="position"):
            client.cancel(topic, position)
    with pytest.raises(ValueError, match="is in the topic 'other'"):
        client.cancel(topic, Message(b"1", topic="other", sequence=1))
    with pytest.raises(NotFoundError, match="Check the topic and the position"):
        client.job(topic, (0, 1))


def test_missing_route_names_its_causes(connect, stub):
    stub.responses = [(404, {}, "404 page not found")]
    with pytest.raises(NotFoundError, match="Check that the URL .* not older than this client"):
        connect(stub.url).cancel("t", (0, 1))


def test_priorities(client, topic, drain):
    with pytest.raises(InvalidRequestError, match="priorit"):
        client.publish(topic, 1, priority=1)
    with pytest.raises(ConflictError, match="max_priority=0, not 2"):
        client.create_topic(topic, exist_ok=True, max_priority=2)

    ranked = client.create_topic(f"{topic}-ranked", max_priority=2)["name"]
    client.publish(ranked, "low")
    client.publish(ranked, "middle", priority=1)
    client.publish(topic, 1)
    drain(topic, lambda message: Publish(ranked, [Outgoing("high", priority=2)]))

    seen = []
    drain(ranked, seen.append)
    assert [(it.text, it.priority) for it in seen] == [("high", 2), ("middle", 1), ("low", 0)]


def test_pause_and_resume(client, topic, start):
    assert client.pause(topic)["paused"]
    published = client.publish(topic, 1)
    run = start(topic, lambda message: None, until_empty=True)
    assert client.job(topic, published)["reason"] == "paused"

    assert not client.resume(topic).get("paused")
    run.result()


def test_schedules(client, topic):
    client.set_schedule(topic, "tick", b"\xff", interval=timedelta(seconds=1), key="é", headers={"a": "b"})
    client.set_schedule(topic, "leap", {"n": 1}, cron="0 9 29 2 *", time_zone=ZoneInfo("Europe/Berlin"))
    assert [it["name"] for it in client.schedules() if it["topic"] == topic] == ["leap", "tick"]
    assert client.get_schedule(topic, "leap")["time_zone"] == "Europe/Berlin"

    message = until(lambda: client.peek(topic))[0]
    assert (message.value, message.key, message.headers["a"]) == (b"\xff", "é", "b")

    client.delete_schedule(topic, "tick")
    assert [it["name"] for it in client.schedules(topic)] == ["leap"]
    with pytest.raises(InvalidRequestError, match="Mars/Olympus"):
        client.set_schedule(topic, "bad", 1, cron="@daily", time_zone="Mars/Olympus")


def test_name_of_another_type_is_named(client):
    for call, text in [
        (lambda: client.pause("mail", 30), "group must be a str, not int; for a time, pass `duration=30`"),
        (lambda: client.resume("mail", 30), "name of the group must be a str, not int"),
        (lambda: client.get_topic(["mail"]), "name of the topic must be a str, not list"),
        (lambda: client.get_schedule("mail", None), "name of the schedule must be a str, not NoneType"),
        (lambda: client.get_exchange(1), "name of the exchange must be a str, not int"),
    ]:
        with pytest.raises(TypeError, match=text):
            call()


def test_pause_with_a_duration_ends_by_itself(client, topic, drain, caplog):
    client.publish(topic, 1)
    started = time.monotonic()
    assert 0 < client.pause(topic, duration=0.5)["resumes_in_ms"] <= 500
    drain(topic, lambda message: None)
    assert time.monotonic() - started >= 0.5

    client.pause(topic)
    client.pause(topic, duration=1)
    assert "is paused until `resume`" in caplog.text
