"""The calls on topics, groups, dead letters, traces and the balance."""

import inspect
import os
import socket
from datetime import UTC, datetime

import pytest

from harness import until
from mortarmq import (
    AsyncClient,
    Client,
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    RefusedError,
    Reject,
    _operations,
)


def reject(message):
    raise Reject(f"bad {message.text}")


def test_a_topic_is_created_listed_changed_and_deleted(client, style, monkeypatch):
    monkeypatch.setattr(_operations, "_PAGE_MAX", 1)
    names = [f"{style}-{index}" for index in range(3)]
    assert [client.create_topic(name, partitions=2, max_attempts=3)["name"] for name in names] == names
    assert set(names) <= {topic["name"] for topic in client.list_topics()}
    settings = client.get_group(names[0])["settings"]
    assert (settings["order"], settings["max_attempts"], settings["retry_backoff_base_ms"]) == ("key", 3, 2000)

    with pytest.raises(ConflictError, match="exist_ok"):
        client.create_topic(names[0])
    assert client.create_topic(names[0], exist_ok=True, partitions=9)["partitions"] == 2
    with pytest.raises(InvalidRequestError, match="partitons"):
        client.update_topic(names[0], partitons=3)
    assert client.update_topic(names[0], partitions=3)["partitions"] == 3

    client.delete_topic(names[0])
    with pytest.raises(NotFoundError, match="create_topic") as caught:
        client.publish(names[0], 1)
    assert caught.value.code == "UNKNOWN_TOPIC"


def test_a_group_is_changed_moved_purged_and_deleted(client, topic, drain):
    client.publish_batch(topic, range(3))
    drain(topic, lambda _: None, group="audit")
    assert {it["group"]: it["depth"] for it in client.list_groups(topic)} == {"default": 3, "audit": 0}
    assert client.update_group(topic, "audit", lease_ms=5000)["settings"]["lease_ms"] == 5000
    assert client.seek(topic, "audit", datetime(2001, 1, 1, tzinfo=UTC))["replayed"] == 3
    assert client.purge(topic, group="default")["dropped"] == 3
    assert client.delete_group(topic, "audit")["dropped"] == 3
    assert client.seek(topic, "default", "earliest")["replayed"] == 3
    (counters,) = (it for it in client.balance(topic)["paths"] if it["group"] == "default")
    assert [counters[name] for name in ("produced", "delivered", "dropped", "dlq", "depth")] == [6, 0, 3, 0, 3]


def test_dead_letters_of_all_partitions_are_listed_traced_redriven_and_purged(client, topic, drain, monkeypatch):
    monkeypatch.setattr(_operations, "_PAGE_MAX", 2)
    assert client.list_dead_letters(topic) == []
    client.update_topic(topic, partitions=2)
    for key in "aaabbb":
        client.publish(topic, key, key=key)
    drain(topic, reject)

    letters = client.list_dead_letters(topic)
    assert [(it.partition, it.sequence) for it in letters] == [(p, s) for p in (0, 1) for s in (1, 2, 3)]
    assert len(client.list_dead_letters(topic, limit=4)) == 4
    assert len(client.peek(topic, start=3)) == 2
    first = letters[0]
    assert (first.group, first.reason, first.error, first.message.text) == ("default", "rejected", "bad a", "a")
    trace = client.trace(topic, first.partition, first.sequence)
    assert [event["stage"] for event in trace["events"]] == ["stored", "leased", "dead"]

    assert client.redrive(topic, dry_run=True)["matched"] == 6
    assert client.redrive(topic, partition=0, sequences=[first.message.sequence])["done"] == 1
    assert client.purge_dead_letters(topic, partition=1)["done"] == 3
    assert [(it.partition, it.sequence) for it in client.list_dead_letters(topic)] == [(0, 2), (0, 3)]
    causes = []
    drain(topic, lambda message: causes.append(message.cause))
    assert causes == ["redriven"]


def test_a_name_cannot_select_another_route(client, topic):
    for name in ["..", ".", ""]:
        with pytest.raises(ValueError, match="not the name"):
            client.delete_group(topic, name)
    for name in [f"{topic}?x", f"{topic}#", f"{topic}/groups/default", f"x/../{topic}"]:
        with pytest.raises((InvalidRequestError, NotFoundError)):
            client.delete_topic(name)
    assert client.get_group(topic)["group"] == "default"


def test_both_clients_have_the_same_documented_methods():
    def methods(kind):
        return {
            name: inspect.signature(it).parameters if name in ("list_jobs", "find_jobs") else inspect.signature(it)
            for name, it in vars(kind).items()
            if not name.endswith(("_", "close")) and name[0] != "_"
        }

    assert methods(Client) == methods(AsyncClient)
    with Client() as client:
        assert (
            str(inspect.signature(client.trace))
            == "(topic: str, partition: int, sequence: int) -> mortarmq.views.Trace"
        )
        assert "history" in client.trace.__doc__


def test_action_is_not_an_option(client, topic):
    with pytest.raises(TypeError, match="action is not an option"):
        client.purge_dead_letters(topic, action="redrive")


def test_presets_and_unsetting(client, topic):
    def attempts(name):
        group = client.get_group(name)
        return group["settings"]["max_attempts"], group["sources"]["max_attempts"]

    assert attempts(topic) == (40, "preset")
    client.update_group(topic, max_attempts=2)
    client.update_topic(topic, max_attempts=3)
    assert attempts(topic) == (2, "group")
    client.update_group(topic, max_attempts=None)
    assert attempts(topic) == (3, "topic")
    client.update_topic(topic, max_attempts=None)
    assert attempts(topic) == (40, "preset")

    with pytest.raises(InvalidRequestError, match="preset"):
        client.create_topic(f"{topic}-simple", preset="simpel")
    assert client.create_topic(f"{topic}-simple", preset="simple", max_attempts=None)["preset"] == "simple"
    assert attempts(f"{topic}-simple") == (0, "preset")


def test_only_named_groups(client, topic):
    name = client.create_topic(f"{topic}-named", default_group=False, lease_ms="2m")["name"]
    client.publish_batch(name, range(3))
    assert (client.list_groups(name), client.get_topic(name)["unread"]) == ([], 3)

    for _ in range(2):
        group = client.create_group(name, "tail", start="latest", max_attempts=2)
        assert (group["depth"], group["settings"]["max_attempts"], group["settings"]["lease_ms"]) == (0, 2, 120_000)
    with pytest.raises(ConflictError):
        client.create_group(name, "tail", max_attempts=3)


def test_schema_override(client, topic, caplog):
    client.update_topic(topic, schema={"type": "object", "mandatory": ["id"]})
    assert "mandatory" in caplog.text

    corrected = {"type": "object", "required": ["id"]}
    with pytest.raises(InvalidRequestError, match="backward compatible"):
        client.update_topic(topic, schema=corrected)
    assert client.update_topic(topic, schema=corrected, schema_force=True)["schema_version"] == 2


def test_dead_letter_target_is_named(connect, stub, caplog):
    stub.responses = [(200, {}, '{"dead_letters":[],"dead_letter_queue":"failed"}')]
    assert connect(stub.url).list_dead_letters("t", partition=0) == []
    assert "to the topic failed" in caplog.text


def test_exist_ok_reports_differences(client, topic, caplog):
    name = f"{topic}-simple"
    settings = {"lease_ms": "2m", "order": "key", "schema": {"type": "object"}}
    client.create_topic(name, preset="simple", **settings)

    client.create_topic(name, exist_ok=True)
    client.create_topic(name, exist_ok=True, preset="simple", **settings)
    with pytest.raises(ConflictError, match="preset='simple', not 'standard'"):
        client.create_topic(name, exist_ok=True, preset="standard")

    client.create_topic(name, exist_ok=True, lease_ms="3m")
    assert caplog.messages == [f"the topic {name} exists with lease_ms=120000, not '3m', and stays as it is"]


def test_exist_ok_refuses_a_topic_without_the_given_order_schema_or_parent(client, topic):
    name = f"{topic}-bare"
    client.create_topic(name, preset="simple")
    for setting, value in {"order": "key", "schema": {"type": "object"}, "parent": topic}.items():
        with pytest.raises(ConflictError, match=setting):
            client.create_topic(name, exist_ok=True, **{setting: value})

    for _ in range(2):
        client.create_topic(f"{topic}-child", exist_ok=True, parent=topic)


def test_worker_is_named(client, topic, start):
    start(topic, lambda message: None)
    (worker,) = until(lambda: client.get_group(topic).get("workers"))
    assert worker["client"] == f"mortarmq-python {socket.gethostname()}:{os.getpid()}"


def test_dead_letters_without_states_are_refused(connect, stub):
    stub.responses = [(200, {}, '{"dead_letters":[{"standing":"pending"}]}')]
    with pytest.raises(RefusedError, match="upgrade the brokers first"):
        connect(stub.url).list_dead_letters("t", partition=0)
