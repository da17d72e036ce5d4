"""Rows on which a round of the relay fails. Each is stored once or marked, and holds back only its key."""

import os
import random
import re
import time
from collections import Counter

import pytest

from harness import until
from harness.nodes import Node, running
from harness.proxy import proxy_to
from mortarmq import Client

CAUSES = """
CREATE TABLE referring (message_id uuid REFERENCES mortarmq_outbox (message_id));
CREATE TABLE deferring (message_id uuid REFERENCES mortarmq_outbox (message_id) INITIALLY DEFERRED);
CREATE TABLE cascading (message_id uuid REFERENCES mortarmq_outbox (message_id) ON DELETE CASCADE);
CREATE FUNCTION misbehave() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF OLD.headers ->> 'kind' = 'frozen' OR TG_OP = 'DELETE' AND OLD.headers ->> 'kind' = 'raising' THEN
        RAISE 'the trigger objects';
    ELSIF TG_OP = 'UPDATE' THEN
        RETURN NEW;
    ELSIF OLD.headers ->> 'kind' = 'fatal' THEN
        PERFORM pg_terminate_backend(pg_backend_pid());
    END IF;
    RETURN CASE WHEN OLD.headers ->> 'kind' = 'skipped' THEN NULL ELSE OLD END;
END $$;
CREATE TRIGGER misbehave BEFORE UPDATE OR DELETE ON mortarmq_outbox FOR EACH ROW EXECUTE FUNCTION misbehave()
"""
# The kinds of rows that fail, with a part of the reason. The relay cannot write to the rows that have none.
KINDS = {
    "invalid": "SCHEMA_REFUSED",
    "referring": "foreign key",
    "deferring": "foreign key",
    "raising": "the trigger objects",
    "skipped": "triggers",
    "fatal": "connection",
    "large": "413",
    "filtered": "403",
    "cut": "no response",
    "cascading": None,
    "locked": None,
    "frozen": None,
}
REQUEST_BYTES_MAX = 20_000


def gateway(data):
    """Acts like a proxy with a limit on the size of requests, and with two rules about their content."""
    length = re.search(rb"(?i)content-length: (\d+)", data)
    if length and int(length[1]) > REQUEST_BYTES_MAX:
        return 413
    return 403 if b"filtered" in data else 0 if b"cut-cut" in data else None


def insert(outbox, rows):
    """Inserts rows of a topic, a key and a kind, whose values are their numbers. Returns the holder of their locks."""
    with outbox.db.transaction():
        for number, (topic, key, kind) in enumerate(rows):
            value = "x" if kind == "invalid" else f"{number}".ljust(REQUEST_BYTES_MAX * (kind == "large"))
            # The second header keeps a whole word in one piece of a request, wherever that is split.
            outbox.db.execute(
                "INSERT INTO mortarmq_outbox (topic, key, value, headers) VALUES (%s, %s, %s, %s)",
                (topic, key, value.encode(), f'{{"kind": "{kind}", "text": "{f"{kind}-" * 4}"}}'),
            )
    for table in ("referring", "deferring", "cascading"):
        outbox.db.execute(
            f"INSERT INTO {table} SELECT message_id FROM mortarmq_outbox WHERE headers ->> 'kind' = '{table}'"
        )

    holder = outbox.connect()
    holder.execute("SELECT FROM cascading FOR SHARE")
    holder.execute("SELECT FROM mortarmq_outbox WHERE headers ->> 'kind' = 'locked' FOR KEY SHARE")
    return holder


def stored(client, topics):
    return [message.json() for topic in topics for message in client.peek(topic, limit=10**6)]


def check(outbox, node, rows, disturb=lambda *_: None):
    """Relays the rows while their causes last, and again after those are gone."""
    topics = sorted({topic for topic, _, _ in rows})
    passing, failing, blocked = [], {}, set()
    for number, (topic, key, kind) in enumerate(rows):
        if key is not None and (topic, key) in blocked:
            continue
        if kind == "good":
            passing.append(number)
        else:
            blocked.add((topic, key))
            failing[number] = KINDS[kind]
    reasons = {number + 1: reason for number, reason in failing.items() if reason}

    outbox.db.execute(CAUSES)
    holder = insert(outbox, rows)
    with Client(node.url) as client, proxy_to(node.ports["admin"]) as proxy:
        for topic in topics:
            client.create_topic(topic, partitions=1, schema={"type": "integer"})
        proxy.inspect = gateway
        disturb(proxy, outbox.relay([proxy]))

        def is_settled():
            errors = dict(outbox.select("id, error"))
            has_reasons = all(reason in (errors.get(row) or "") for row, reason in reasons.items())
            return has_reasons and not any(number + 1 in errors for number in passing)

        until(is_settled, 150)
        assert sorted(stored(client, topics)) == passing
        assert outbox.cli("status", "--max-age", "1ms").returncode == 1

        holder.rollback()
        proxy.inspect = lambda _: None
        outbox.db.execute("DROP TABLE referring, deferring; DROP TRIGGER misbehave ON mortarmq_outbox")
        outbox.db.execute("UPDATE mortarmq_outbox SET value = convert_to((id - 1)::text, 'UTF8') WHERE value = 'x'")
        outbox.db.execute("UPDATE mortarmq_outbox SET retry_at = now() WHERE retry_at IS NOT NULL")
        outbox.wait_until_empty(timeout_s=150)
        numbers = stored(client, topics)

    assert sorted(numbers) == list(range(len(rows)))
    for place in {(topic, key) for topic, key, _ in rows if key is not None}:
        of_key = [number for number in numbers if rows[number][:2] == place]
        assert of_key == sorted(of_key), place


@pytest.mark.parametrize("kind", KINDS)
def test_failing_row_holds_back_only_its_key(outbox, node, kind):
    others = [("jobs", key, "good") for key in ("a", "b", None)]
    check(outbox, node, [*others, ("jobs", "a", kind), *others * 5])


@pytest.mark.timeout(400)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_rows_and_failures_of_every_kind(outbox, node, seed):
    draw = random.Random(seed + int(os.environ.get("OUTBOX_SEED", "0")))
    kinds = list(Counter({"good": 1500} | dict.fromkeys(KINDS, 2)).elements())
    draw.shuffle(kinds)
    keys = [None] * 10 + [str(key) for key in range(40)]

    def disturb(proxy, relay):
        for _ in range(4):
            time.sleep(draw.random() / 2)
            event = draw.randrange(3)
            if event == 0:
                proxy.drop_response.set()
            elif event == 1:
                outbox.end_sessions()
            else:
                relay.kill()
                relay = outbox.relay([proxy])

    check(outbox, node, [(draw.choice(["one", "two"]), draw.choice(keys), kind) for kind in kinds], disturb)


def test_locked_row_with_a_long_key_hides_no_other(outbox, node):
    check(outbox, node, [("jobs", "a", "locked"), *[("jobs", "a", "good")] * 1100, ("jobs", "b", "good")])


@pytest.mark.long
def test_many_locked_rows_in_several_topics_starve_nobody(outbox, node):
    topics = ["one", "two", "three", "four"]
    rows = [(topic, None, kind) for topic in topics for kind in ["cascading"] * 3 + ["locked"] * 1000 + ["good"]]
    check(outbox, node, rows)


def test_row_that_cannot_be_decoded_is_marked(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.db.execute("CREATE DATABASE legacy ENCODING 'SQL_ASCII' TEMPLATE template0")
    outbox.url = outbox.server.url("legacy")
    outbox.db = outbox.connect(dbname="legacy", client_encoding="UTF8", autocommit=True)
    outbox.db.execute(outbox.cli("schema").stdout)
    outbox.fill("jobs", 30)
    outbox.db.execute(r"UPDATE mortarmq_outbox SET key = convert_from('\xe9', 'SQL_ASCII') WHERE id IN (7, 9)")

    outbox.relay([node])
    until(lambda: outbox.select("id, error ~ 'encoding'") == [(7, True), (9, None)])
    assert node.balance("jobs")["produced"] == 28


def test_table_without_constraints_hides_no_row(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 5)
    for row, column in enumerate(["value", "message_id", "headers", "priority"], 1):
        outbox.db.execute(f"ALTER TABLE mortarmq_outbox ALTER {column} DROP NOT NULL")
        outbox.db.execute(f"UPDATE mortarmq_outbox SET {column} = NULL WHERE id = {row}")

    outbox.relay([node])
    until(lambda: outbox.select("id, substring(error FROM 'value|message_id')") == [(1, "value"), (2, "message_id")])
    assert node.balance("jobs")["produced"] == 3


def test_limit_that_only_some_rows_exceed_lets_the_others_pass(outbox, tmp_path):
    node = Node(tmp_path / "node", max_delayed_per_partition=1)
    outbox.stack.enter_context(running(node))
    node.http("POST", "/v1/topics", {"name": "jobs", "partitions": 1, "max_ready_bytes": 1000, "overflow": "reject"})
    outbox.fill("jobs", 6)
    outbox.db.execute("UPDATE mortarmq_outbox SET run_at = now() + interval '1 hour' WHERE id <= 2")
    outbox.db.execute("UPDATE mortarmq_outbox SET value = repeat('x', 1001)::bytea WHERE id = 4")

    outbox.relay([node])
    until(lambda: outbox.select("id, substring(error FROM 'max_\\w{5}')") == [(2, "max_delay"), (4, "max_ready")])


def test_fault_of_the_table_marks_no_row(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    relay = outbox.relay([node])
    until(lambda: "relaying" in relay.log.read_text())
    with outbox.db.transaction():
        outbox.db.execute("ALTER TABLE mortarmq_outbox RENAME run_at TO due_at")
        outbox.fill("jobs", 3)

    until(lambda: "run_at" in relay.log.read_text())
    assert outbox.select("error") == [(None,)] * 3
    outbox.db.execute("ALTER TABLE mortarmq_outbox RENAME due_at TO run_at")
    outbox.wait_until_empty()


def test_p3_rows_whose_commit_failed_are_not_sent_again(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 3)
    batches = []

    def end_the_round(data):
        if b"idempotency_key" in data:
            batches.append(data)
            outbox.end_sessions()

    with proxy_to(node.ports["admin"]) as proxy:
        proxy.inspect = end_the_round
        outbox.relay([proxy])
        outbox.wait_until_empty()
    assert (len(batches), node.balance("jobs")["produced"]) == (1, 3)


def test_topic_that_a_proxy_forbids_says_so(outbox, node):
    for topic in ("forbidden", "jobs"):
        node.http("POST", "/v1/topics", {"name": topic})
        outbox.fill(topic, 3)

    with proxy_to(node.ports["admin"]) as proxy:
        proxy.inspect = lambda data: 403 if b"/forbidden/" in data else None
        outbox.relay([proxy])
        until(lambda: outbox.select("error ~ '403', retry_at") == [(True, None), (None, None), (None, None)])


@pytest.mark.long
@pytest.mark.timeout(400)
def test_requests_that_time_out_shrink_and_starve_nobody(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 200, keys=200)
    outbox.db.execute("UPDATE mortarmq_outbox SET key = 'hung-hung' WHERE id = 50")
    # Each of these is due again before the relay has tried them all.
    outbox.db.execute("UPDATE mortarmq_outbox SET key = 'hung-hung' || id, retry_at = now() WHERE id <= 8")

    with proxy_to(node.ports["admin"]) as proxy:
        proxy.inspect = lambda data: time.sleep(11) or 0 if b"hung" in data else None
        outbox.relay([proxy])
        until(lambda: outbox.select("id, error ~ 'timeout'", "id > 8") == [(50, True)], 300)
    assert node.balance("jobs")["produced"] == 191
