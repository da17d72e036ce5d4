"""A program runs unchanged on imported definitions. The file is part of an export of RabbitMQ 4.2.5."""

import json
import tomllib
from pathlib import Path

from support import get

DEFINITIONS = Path(__file__).with_name("definitions.json")
MAIL = "e-mail für Kunden"


def test_program_redeclares_imported_objects(node, url, connect, tmp_path):
    topology = tmp_path / "topology.toml"
    topology.write_text(node.cli("topology", "import", str(DEFINITIONS), "--skip-unsupported").stdout)
    assert node.rows("topology", "apply", str(topology))

    store = connect(f"{url}/store").channel()
    store.exchange_declare("events", "topic", durable=True)
    store.exchange_declare("regions", "headers", durable=True)
    limits = {"x-message-ttl": 3_600_000, "x-max-length": 100, "x-overflow": "reject-publish"}
    store.queue_declare("orders", durable=True, arguments=limits)
    store.queue_declare("dead", durable=True, arguments={"x-queue-mode": "lazy"})
    store.queue_declare(MAIL, durable=True, arguments={"x-max-priority": 3, "x-single-active-consumer": True})
    store.queue_bind(MAIL, "regions", "", {"x-match": "any", "region": "eu", "tier": 1, "urgent": None})
    assert len(node.rows("exchanges", "bindings", "@store:regions")) == 1

    billing = connect(f"{url}/billing").channel()
    for arguments in [{}, {"x-queue-type": "quorum"}]:
        billing.queue_declare("invoices", durable=True, arguments=arguments)
    billing.basic_publish("amq.direct", "invoice", b"invoice")
    assert get(billing, "invoices")[2] == b"invoice"

    # Only policies name the alternate and the dead-letter exchange.
    store.basic_publish("events", "unknown", b"unmatched")
    store.basic_publish("events", "order.placed", b"order")
    store.basic_reject(get(store, "orders")[0].delivery_tag, requeue=False)
    assert [get(store, "dead")[0].routing_key for _ in range(2)] == ["unknown", "Expired"]


def test_export_omits_exclusive_queues(node, channel, name):
    channel.exchange_declare(name, "fanout")
    temporary = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(temporary, name)

    exported = node.cli("topology", "export").stdout
    assert name in exported
    assert temporary not in exported


def test_policy_of_an_unbound_standard_exchange(node):
    policy = {"vhost": "/", "pattern": "^amq.direct$", "definition": {"alternate-exchange": "lost"}}
    definitions = {"exchanges": [{"vhost": "/", "name": "lost", "type": "fanout"}], "policies": [policy]}
    (node.directory / "policy.json").write_text(json.dumps(definitions))

    exchanges = tomllib.loads(node.cli("topology", "import", "policy.json").stdout)["exchanges"]
    assert {name: exchange.get("alternate") for name, exchange in exchanges.items()} == {
        "amq.direct": "lost",
        "lost": None,
    }
