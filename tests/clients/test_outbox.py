"""`mortarmq outbox`, between a real PostgreSQL and a real node. The other `test_outbox_*.py` have special cases."""

import json
import statistics
import time

import pytest

from harness import until
from harness.nodes import Node, free_port, running, token, token_entry
from harness.postgres import PASSWORD
from harness.proxy import proxy_to
from mortarmq import Client
from mortarmq.postgres import enqueue

INTEGERS = {"type": "integer"}


@pytest.fixture
def client(node):
    with Client(node.url) as client:
        client.create_topic("jobs", partitions=1)
        yield client


def values(client, topic="jobs"):
    return [message.value.decode() for message in client.peek(topic, limit=10**6)]


def wait_for_log(relay, text):
    until(lambda: text in relay.log.read_text())


def test_a_row_becomes_a_message_only_if_it_commits(outbox, node, client):
    client.create_topic("urgent", max_priority=3)
    outbox.relay([node])
    db = outbox.connect()
    enqueue(db, "jobs", "rolled back")
    db.rollback()
    first = enqueue(db, "urgent", b"\x00\xff", key="é", headers={"a": "b"}, priority=2)
    enqueue(db, "jobs", {"n": 1}, headers={"message-id": "own"}, delay=3600)
    enqueue(db, "jobs", "overdue", delay=0)
    db.commit()
    outbox.wait_until_empty()

    (message,) = client.peek("urgent")
    assert (message.value, message.key, message.priority) == (b"\x00\xff", "é", 2)
    assert message.headers == {"a": "b", "message-id": first}
    assert client.publish("urgent", b"\x00\xff", key="é", priority=2, idempotency_key=first).deduplicated
    delayed, overdue = client.peek("jobs")
    assert (delayed.value, delayed.headers, overdue.value) == (b'{"n":1}', {"message-id": "own"}, b"overdue")
    assert [client.job(it.id)["state"] for it in (delayed, overdue)] == ["scheduled", "pending"]


def test_late_commit_is_published_and_delays_nobody(outbox, node, client):
    outbox.relay([node])
    slow = outbox.connect()
    assert outbox.insert("jobs", "late", db=slow) < outbox.insert("jobs", "early")
    until(lambda: values(client) == ["early"])

    slow.commit()
    outbox.wait_until_empty()
    assert values(client) == ["early", "late"]


def test_row_that_commits_during_a_round_is_not_deleted_with_it(outbox, node, client):
    outbox.insert("jobs", "first")
    outbox.insert("jobs", "late", db=(slow := outbox.connect()))
    outbox.insert("jobs", "last")

    with outbox.held_relay(node):
        slow.commit()
    outbox.wait_until_empty()
    assert values(client) == ["first", "last", "late"]


def test_p8_bad_rows_block_only_their_keys(outbox, node, client):
    client.update_topic("jobs", schema=INTEGERS)
    rows = [("1", "a"), ('"\\u0000\\u001b[2J"', "a"), ("2", "b"), ("3", "a"), ("x", None), ("4", None), ("5", "c")]
    ids = [outbox.insert("jobs", value, key) for value, key in [*rows, ("6", "d"), ("7", "e")]]
    outbox.db.execute("""UPDATE mortarmq_outbox SET headers = '{"\\u001b[2J": 1}' WHERE key = 'c'""")
    outbox.db.execute("UPDATE mortarmq_outbox SET priority = 1 WHERE key = 'd'")
    outbox.db.execute(
        "UPDATE mortarmq_outbox SET headers = jsonb_build_object('h', repeat('x', 9000000)) WHERE key = 'e'"
    )
    relay = outbox.relay([node])
    until(lambda: len(outbox.select("id", "error IS NOT NULL")) == 5)

    # These arrive in a later round.
    outbox.insert("jobs", "8", "a")
    outbox.insert("jobs", "9", "b")
    until(lambda: "9" in values(client))
    assert values(client) == ["1", "2", "4", "9"]
    failed = outbox.select("error", "retry_at BETWEEN now() + interval '15 s' AND now() + interval '60 s'")
    for (error,), reason in zip(
        failed, ["SCHEMA_REFUSED", "SCHEMA_REFUSED", "string", "priorit", "large"], strict=True
    ):
        assert reason in error
        assert error.isprintable()

    status = outbox.cli("status", "--json")
    row = json.loads(status.stdout)
    assert (status.returncode, row["waiting"], row["failed"], row["error_id"]) == (1, 7, 5, ids[1])
    assert row["error"] == failed[0][0]
    assert "\x1b" not in relay.log.read_text()

    outbox.db.execute("DELETE FROM mortarmq_outbox WHERE key IS DISTINCT FROM 'a'")
    outbox.db.execute("UPDATE mortarmq_outbox SET value = '0', retry_at = NULL WHERE id = %s", (ids[1],))
    outbox.wait_until_empty()
    assert values(client)[4:] == ["0", "3", "8"]


@pytest.mark.parametrize("count", [3000, pytest.param(100_000, marks=pytest.mark.long)])
def test_missing_topic_delays_no_other(outbox, node, client, count):
    outbox.fill("absent", count)
    outbox.relay([node])
    until(lambda: outbox.select("id", "error LIKE '%UNKNOWN_TOPIC%'") == [(1,)])

    delays = []
    for number in range(5):
        start = time.monotonic()
        outbox.insert("jobs", str(number))
        outbox.wait_until_empty("topic = 'jobs'")
        delays.append(time.monotonic() - start)
    print(f"the other topic's rows took at most {max(delays):.2f} s")
    # A busy machine may delay one.
    assert statistics.median(delays) < 1
    assert [topic["name"] for topic in client.list_topics()] == ["jobs"]

    client.create_topic("absent", partitions=1)
    outbox.wait_until_empty(timeout_s=120)
    assert values(client, "absent") == list(map(str, range(count)))


@pytest.mark.long
def test_every_topic_gets_its_turn(outbox, node, client):
    outbox.db.execute("INSERT INTO mortarmq_outbox (topic, value) SELECT 'a' || n, 'x' FROM generate_series(1, 1001) n")
    outbox.insert("jobs", "after a full listing")
    outbox.relay([node])
    outbox.wait_until_empty("topic = 'jobs'")
    assert values(client) == ["after a full listing"]


def test_full_topic_takes_the_rows_that_fit(outbox, node, client):
    client.update_topic("jobs", max_ready=5, overflow="reject")
    outbox.fill("jobs", 20)
    relay = outbox.relay([node])
    wait_for_log(relay, "QUEUE_FULL")
    assert values(client) == list("01234")
    assert outbox.select("error") == [(None,)] * 15

    client.update_topic("jobs", max_ready=None)
    outbox.wait_until_empty()
    assert values(client) == list(map(str, range(20)))


def test_open_correction_is_neither_lost_nor_overtaken(outbox, node, client):
    client.create_topic("others")
    wrong = outbox.insert("jobs", "wrong", "k")
    outbox.insert("jobs", "second", "k")
    outbox.insert("others", "unaffected")
    operator = outbox.connect()
    operator.execute("UPDATE mortarmq_outbox SET value = 'right' WHERE id = %s", (wrong,))

    outbox.relay([node])
    outbox.wait_until_empty("topic = 'others'")
    operator.commit()
    outbox.wait_until_empty()
    assert values(client) == ["right", "second"]


def test_p3_lost_confirmation_stores_nothing_twice(outbox, node, client):
    with proxy_to(node.ports["admin"]) as proxy:
        relay = outbox.relay([proxy])
        wait_for_log(relay, "relaying")
        proxy.drop_response.set()
        outbox.fill("jobs", 3)
        outbox.wait_until_empty()

    assert not proxy.drop_response.is_set()
    assert values(client) == list("012")


def test_relay_outlasts_outages(outbox, node, client):
    outbox.insert("jobs", "before the start")
    node.kill()
    relay = outbox.relay([node])
    wait_for_log(relay, "the broker is unavailable")
    node.start()
    outbox.wait_until_empty()

    outbox.server.kill()
    wait_for_log(relay, "the database is unavailable")
    outbox.server.start()
    outbox.db = outbox.connect(autocommit=True)
    outbox.insert("jobs", "after the crash")
    outbox.wait_until_empty()

    assert values(client) == ["before the start", "after the crash"]
    for subject in ("broker", "database"):
        assert relay.log.read_text().count(f"the {subject} is available again") == 1


def test_second_relay_stands_by_and_sigterm_finishes_the_round(outbox, node, client):
    client.create_topic("others")
    outbox.insert("jobs", "first")
    with outbox.held_relay(node) as first:
        outbox.insert("others", "waits for the lock")
        second = outbox.relay([node], "--table", "public.mortarmq_outbox", "--poll", "10ms")
        wait_for_log(second, "relaying")
        time.sleep(0.5)
        second.terminate()
        assert second.wait() == 0
        first.terminate()
        time.sleep(0.2)

    assert first.wait() == 0
    assert (values(client), outbox.select("topic")) == (["first"], [("others",)])


def test_table_name_stays_text(outbox, node, client):
    table = "My $1 schema.order; %s :x --"
    outbox.db.execute('CREATE SCHEMA "My $1 schema"')
    outbox.db.execute(outbox.cli("schema", "--table", table).stdout)
    with outbox.db.transaction():
        enqueue(outbox.db, "jobs", "found", table=table)
    assert outbox.cli("status", "--table", table).stdout.startswith("jobs\t1\t")

    outbox.relay([node], "--table", table)
    assert until(lambda: values(client)) == ["found"]


def test_status_fails_for_an_old_row(outbox):
    assert (outbox.cli("status").returncode, outbox.cli("status").stdout) == (0, "")
    outbox.fill("jobs", 2)
    outbox.db.execute("UPDATE mortarmq_outbox SET created_at = now() - interval '2 min' WHERE id = 2")

    old = outbox.cli("status", "--json")
    row = json.loads(old.stdout)
    assert (old.returncode, row["waiting"], row["failed"], row["error"]) == (1, 2, 0, None)
    assert 120_000 <= row["oldest_ms"] < 180_000
    assert outbox.cli("status", "--max-age", "1h").returncode == 0


def test_wrong_setup_exits_with_its_remedy(outbox, node):
    def fails(*arguments, url=outbox.url, code=1):
        done = outbox.cli("relay", "--admin", node.address("admin"), *arguments, MORTARMQ_OUTBOX_URL=url)
        assert done.returncode == code, done.stderr
        return done.stderr

    assert "mortarmq outbox schema" in fails("--table", "absent")
    assert "check the user, the password" in fails(url=outbox.url.replace(PASSWORD, f"{PASSWORD}2"))
    assert "check the user, the password" in fails(url=outbox.url.replace(f":{PASSWORD}", ""))
    assert "check the user, the password" in fails(url=outbox.server.url("absent"))
    assert "%40" in fails(url=outbox.url.replace(PASSWORD, f"a@{PASSWORD}"), code=2)
    assert "set MORTARMQ_OUTBOX_URL" in fails(url="", code=2)
    assert '"schema"' in fails(url=f"{outbox.url}?schema=public", code=2)
    for arguments in ([outbox.url], ["--poll", outbox.url], [f"--postgres-ca={outbox.url}"], [f"password={PASSWORD}"]):
        assert "set MORTARMQ_OUTBOX_URL" in fails(*arguments, code=2)

    outbox.db.execute(f"CREATE USER reader PASSWORD '{PASSWORD}'; GRANT SELECT, UPDATE ON mortarmq_outbox TO reader")
    assert "grant SELECT, UPDATE and DELETE" in fails(url=outbox.server.url(user="reader"))
    outbox.db.execute("ALTER TABLE mortarmq_outbox DROP error")
    assert 'column "error"' in fails()

    down = outbox.cli("status", MORTARMQ_OUTBOX_URL=outbox.url.replace(str(outbox.server.port), str(free_port())))
    assert (down.returncode, "check that the database runs" in down.stderr) == (1, True)


def test_token_limits_the_topics(outbox, tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("relay", produce=["jobs"])]
    with running(node := Node(tmp_path / "secured", tokens=tokens, listen_sqs="off")):
        for topic in ("jobs", "forbidden"):
            node.http("POST", "/v1/topics", {"name": topic})
            outbox.fill(topic, 2)

        for variables in ({}, {"MORTARMQ_TOKEN": token("stranger")}):
            rejected = outbox.relay([node], **variables)
            assert (rejected.wait(), "--token" in rejected.log.read_text()) == (1, True)

        outbox.relay([node], MORTARMQ_TOKEN=token("relay"))
        outbox.wait_until_empty("topic = 'jobs'")
        first, second = outbox.select("error")
        assert ("FORBIDDEN" in first[0], second[0]) == (True, None)
