"""The outbox table of a release keeps working without a migration, as do the rows that wait in it."""

from pathlib import Path

from mortarmq import Client
from mortarmq.postgres import enqueue

PUBLISHED_ID = "00000000-0000-4000-8000-000000000001"
DELAYED_ID = "00000000-0000-4000-8000-000000000003"


def test_outbox_of_0_4_0(outbox, node):
    outbox.db.execute("DROP TABLE mortarmq_outbox")
    outbox.db.execute(Path(__file__).with_name("outbox-0.4.0.sql").read_text())
    with outbox.db.transaction():
        enqueue(outbox.db, "jobs", "new", key="anna", priority=2)

    with Client(node.url) as client:
        client.create_topic("jobs", max_priority=2)
        # The old relay published this row, and stopped before it could delete it.
        client.publish("jobs", "published", key="anna", priority=2, idempotency_key=PUBLISHED_ID)
        outbox.relay([node])
        outbox.wait_until_empty()

        messages = list(client.peek("jobs"))
        assert [it.value for it in messages] == [b"published", b"failed", b"delayed", b"new"]
        assert {(it.key, it.priority) for it in messages} == {("anna", 2)}

        delayed = messages[2]
        assert delayed.headers == {"source": "fixture", "message-id": DELAYED_ID}
        assert client.job(delayed.id)["state"] == "scheduled"
