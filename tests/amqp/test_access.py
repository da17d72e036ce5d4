"""Logins, vhosts, grants and revoked credentials."""

import json
import os
import signal
import socket
import struct
from base64 import b64encode
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pika
import pytest
from pika.spec import Connection

from harness.nodes import Node, running, token, token_entry
from support import Consumer, drain, exists, get, ready, refused
from support.frames import Peer

pytestmark = pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")

type LogIn = Callable[..., Any]
REPLY_TO = "amq.rabbitmq.reply-to"
PASSWORD = "a password for tests"
TOKENS = [
    token_entry("admin", admin=[]),
    token_entry("shop", create=["@shop:*"], produce=["@shop:*"], consume=["@shop:*"]),
    token_entry("tenants", consume=["@tenant*"]),
    token_entry("writer", produce=["events"]),
    token_entry("reader", consume=["orders"]),
    token_entry("builder", create=["own*"], consume=["own*"]),
    token_entry("blind", create=["own*"], produce=["own*", "events"]),
    token_entry("default", consume=["/*"]),
    token_entry("web", produce=["*"]),
]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    tokens = [*TOKENS, token_entry("former", admin=[])]
    node = Node(tmp_path_factory.mktemp("secured"), amqp=True, listen_sqs="off", tokens=tokens)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def url(secured: Node) -> str:
    return f"amqp://admin:{token('admin')}@{secured.address('amqp')}"


@pytest.fixture
def log_in(secured: Node, connect: Callable[..., Any]) -> LogIn:
    def log_in(user: str, vhost: str = "/", password: str = "") -> Any:
        return connect(f"amqp://{user}:{quote(password or token(user))}@{secured.address('amqp')}/{quote(vhost, '')}")

    return log_in


@pytest.fixture
def orders(channel: Any) -> None:
    """The exchange `events`, which leads to the queue `orders`. The admin owns both."""
    channel.exchange_declare("events", "fanout")
    channel.queue_declare("orders")
    channel.queue_bind("orders", "events")


def plain(user: str, password: str) -> tuple[str, bytes]:
    return "PLAIN", f"\0{user}\0{password}".encode()


def amqplain(user: str, password: str) -> tuple[str, bytes]:
    pieces: list[bytes] = []
    pika.data.encode_table(pieces, {"LOGIN": user, "PASSWORD": password})
    return "AMQPLAIN", b"".join(pieces)[4:]


@pytest.mark.parametrize("login", [plain("shop", token("shop")), amqplain("shop", token("shop"))])
def test_login_with_a_token(url: str, login: tuple[str, bytes]) -> None:
    with Peer(url) as peer:
        assert isinstance(peer.log_in(*login), Connection.Tune)


@pytest.mark.parametrize(
    "login",
    [
        plain("guest", "guest"),
        plain("admin", token("shop")),
        amqplain("shop", "wrong"),
        ("PLAIN", b""),
        ("AMQPLAIN", b"\xff"),
        ("EXTERNAL", b""),
    ],
)
def test_failed_login(url: str, login: tuple[str, bytes]) -> None:
    with Peer(url) as peer:
        assert peer.log_in(*login).reply_code == 403


def test_open_node_accepts_any_login(node: Node) -> None:
    with Peer(node.amqp_url) as peer:
        assert isinstance(peer.log_in(*plain("anybody", "anything")), Connection.Tune)


def test_open_node_stays_on_loopback(tmp_path: Path) -> None:
    done = Node(tmp_path).cli("serve", "--listen-amqp", "0.0.0.0:0")
    assert done.returncode == 2
    assert "listen_amqp 0.0.0.0:0 without credentials" in done.stderr


@pytest.mark.parametrize(
    ("user", "vhost"),
    [
        ("default", "shop"),
        ("shop", "/"),
        ("shop", "sho"),
        ("shop", "shop:a"),
        ("reader", "shop"),
        ("tenants", "ten"),
        ("admin", "v" * 65),
    ],
)
def test_refused_vhost(log_in: LogIn, user: str, vhost: str) -> None:
    with pytest.raises(pika.exceptions.AMQPConnectionError, match=r"530.*NOT_ALLOWED"):
        log_in(user, vhost)


def test_vhosts_are_separate(secured: Node, log_in: LogIn, connection: Any, name: str) -> None:
    shop = log_in("shop", "shop").channel()
    shop.queue_declare(name)
    shop.basic_publish("", name, b"a")
    assert ready(shop, name) == secured.balance(f"@shop:{name}")["depth"] == 1

    assert not exists(log_in("tenants", "tenant1"), name)
    assert not exists(connection, name)
    assert not exists(connection, f"@shop:{name}")


def test_pattern_for_the_default_vhost(secured: Node, log_in: LogIn, queue: str) -> None:
    log_in("shop", "shop").channel().queue_declare(queue)
    assert drain(log_in("default").channel(), queue) == []

    topics = secured.http("GET", "/v1/topics", headers={"Authorization": f"Bearer {token('default')}"}).json()["topics"]
    assert [topic["name"] for topic in topics if queue in topic["name"]] == [queue]


def test_least_grants(log_in: LogIn, orders: None) -> None:
    writer = log_in("writer").channel()
    writer.confirm_delivery()
    writer.exchange_declare("events", "fanout")
    writer.basic_publish("events", "", b"a")

    reader = log_in("reader").channel()
    reader.queue_declare("orders")
    assert drain(reader, "orders") == [b"a"]


FORBIDDEN: dict[str, tuple[str, Callable[[Any], object]]] = {
    "create": ("reader", lambda it: it.queue_declare("other")),
    "generated_name": ("builder", lambda it: it.queue_declare("", exclusive=True)),
    "create_exchange": ("writer", lambda it: it.exchange_declare("other")),
    "inspect": ("writer", lambda it: it.queue_declare("orders", passive=True)),
    "publish": ("reader", lambda it: it.basic_publish("events", "", b"")),
    "publish_to_queue": ("reader", lambda it: it.basic_publish("", "orders", b"")),
    "get": ("writer", lambda it: it.basic_get("orders")),
    "consume": ("writer", lambda it: it.basic_consume("orders", print)),
    "purge": ("reader", lambda it: it.queue_purge("orders")),
    "delete": ("reader", lambda it: it.queue_delete("orders")),
    "delete_exchange": ("writer", lambda it: it.exchange_delete("events")),
    "bind": ("builder", lambda it: it.queue_bind(it.queue_declare("own").method.queue, "events")),
    "unbind": ("reader", lambda it: it.queue_unbind("orders", "events")),
    "alternate": ("builder", lambda it: it.exchange_declare("own1", arguments={"alternate-exchange": "events"})),
    "dead_letters": ("builder", lambda it: it.queue_declare("own2", arguments={"x-dead-letter-exchange": "events"})),
    "unread_alternate": ("blind", lambda it: it.exchange_declare("own4", arguments={"alternate-exchange": "events"})),
    "unread_dead_letters": (
        "blind",
        lambda it: it.queue_declare("own5", arguments={"x-dead-letter-exchange": "events"}),
    ),
    "exclusive_dead_letters": (
        "builder",
        lambda it: it.queue_declare("own3", exclusive=True, arguments={"x-dead-letter-exchange": ""}),
    ),
}


@pytest.mark.parametrize("case", FORBIDDEN)
def test_missing_grant(log_in: LogIn, orders: None, case: str) -> None:
    user, attempt = FORBIDDEN[case]
    channel = log_in(user).channel()
    channel.confirm_delivery()

    with refused(403):
        attempt(channel)


def test_only_a_reply_queue_needs_no_grant(secured: Node, log_in: LogIn) -> None:
    secured.http("POST", "/v1/topics", {"name": "amq.rabbitmq.reply-to.ordinary"})
    channel = log_in("reader").channel()
    channel.confirm_delivery()
    with refused(403):
        channel.basic_publish("", "amq.rabbitmq.reply-to.ordinary", b"")

    with pytest.raises(AssertionError, match="reserved for AMQP"):
        secured.http("POST", "/v1/topics", {"name": "amq.rabbitmq.reply-to.@1"})


def request_reply(log_in: LogIn, channel: Any) -> tuple[Consumer, str]:
    """Sends a request to the queue `orders`, and returns the consumer and the address for its reply."""
    requester = log_in("writer").channel()
    replies = Consumer(requester, REPLY_TO, auto_ack=True)
    requester.basic_publish("events", "", b"", pika.BasicProperties(reply_to=REPLY_TO))
    return replies, get(channel, "orders", auto_ack=True)[1].reply_to


def test_reply_address_is_secret(secured: Node, log_in: LogIn, confirming: Any, orders: None) -> None:
    replies, address = request_reply(log_in, confirming)
    topics = secured.http("GET", "/v1/topics").body.decode()
    metrics = secured.http("GET", "/metrics").body.decode()
    assert address[-32:] not in topics + (secured.directory / "log").read_text()
    assert REPLY_TO + ".@" not in metrics

    forger = log_in("reader").channel()
    forger.confirm_delivery()
    (stored,) = (topic["name"] for topic in json.loads(topics)["topics"] if topic["name"].startswith(REPLY_TO + ".@"))
    publish = ("pub", "--token", token("admin"))
    for name in (stored, stored.replace("sha256", "secret"), stored.replace("sha256-", "")):
        forger.basic_publish("", name, b"forged")
        refusal = secured.cli(*publish, name, "forged")
        assert refusal.returncode != 0
        assert "AUTH_FAILED" not in refusal.stderr

    assert ready(forger, address) == 0
    forger.basic_publish("", address, b"amqp")
    secured.http("POST", f"/v1/topics/{address}/produce", b"http")
    assert secured.cli(*publish, address, "wire").returncode == 0
    assert [body for _, _, body in replies.take(3)] == [b"amqp", b"http", b"wire"]


def test_listed_reply_queue_takes_no_publish(secured: Node, log_in: LogIn, confirming: Any, orders: None) -> None:
    _, address = request_reply(log_in, confirming)
    connect, publish, error, metadata = 0x01, 0x03, 0x08, 0x12
    secret = token("admin").encode()

    with socket.create_connection(("127.0.0.1", secured.ports["client"])) as wire, wire.makefile("rb") as frames:

        def call(op: int, payload: bytes) -> bytes:
            wire.sendall(struct.pack(">IB", len(payload) + 1, op) + payload)
            return frames.read(int.from_bytes(frames.read(4)))

        call(connect, struct.pack(">BHH", 1, 0, len(secret)) + secret + bytes(5))
        listing = call(metadata, bytes(2))
        # A topic's handle, its incarnation and the length of its name precede the name.
        handle = listing[listing.rindex(f"{REPLY_TO}.@".encode()) - 12 :][:2]
        response = call(publish, handle + struct.pack(">HQQHHI", 0xFFFF, 0, 0, 0, 0, 0))

    assert response[0] == error
    assert b"produce" in response
    assert ready(confirming, address) == 0


def test_unread_replies_are_limited(log_in: LogIn, confirming: Any, orders: None) -> None:
    _, address = request_reply(log_in, confirming)

    # The requester does not read, but the socket and the broker's buffers take some replies.
    def send_replies() -> None:
        for _ in range(30):
            confirming.basic_publish("", address, bytes(4 << 20))

    with pytest.raises(pika.exceptions.NackError):
        send_replies()


def test_reply_queues_are_limited(log_in: LogIn) -> None:
    connections = [log_in("reader") for _ in range(2)]
    for index in range(1024):
        Consumer(connections[index % 2].channel(), REPLY_TO, auto_ack=True)

    with refused(406, "1024 reply consumers"):
        Consumer(connections[0].channel(), REPLY_TO, auto_ack=True)
    Consumer(log_in("writer").channel(), REPLY_TO, auto_ack=True)

    connections[1].close()
    Consumer(connections[0].channel(), REPLY_TO, auto_ack=True)


# Neither an HTTP header nor a command's argument can hold the zero bytes of the form `header`.
@pytest.mark.parametrize(
    ("form", "route"),
    [*product(["header", "prefix"], ["batch", "exchange", "schedule"]), ("prefix", "produce"), ("prefix", "wire")],
)
@pytest.mark.parametrize(("claimed", "stored"), [("admin", None), ("web", "web")])
def test_user_id_from_other_protocols(
    secured: Node, channel: Any, queue: str, form: str, route: str, claimed: str, stored: str | None
) -> None:
    # Every kind of property precedes `user_id`. These flags and values are valid UTF-8.
    others = {"headers": {"a": "b"}, "delivery_mode": 2, "priority": 1, "timestamp": 7, "type": "t", "app_id": "app"}
    encoded = b"".join(pika.BasicProperties(user_id=claimed, **others).encode()).decode()
    headers = {"mortarmq-amqp": encoded} if form == "header" else {"mortarmq-amqp-bytes": str(len(encoded))}
    value = "body" if form == "header" else f"{encoded}body"
    message = {"payload": b64encode(value.encode()).decode(), "payload_encoding": "base64", "headers": headers}
    login = {"Authorization": f"Bearer {token('web')}"}

    if route == "produce":
        login["Mortar-Header-mortarmq-amqp-bytes"] = str(len(encoded))
        secured.http("POST", f"/v1/topics/{queue}/produce", value.encode(), login)
    elif route == "batch":
        secured.http("POST", f"/v1/topics/{queue}/produce/batch", {"messages": [message]}, login)
    elif route == "exchange":
        channel.queue_bind(queue, "amq.direct")
        secured.http("POST", "/v1/exchanges/amq.direct/route", {"routing_key": queue, "message": message}, login)
    elif route == "schedule":
        secured.http("PUT", f"/v1/topics/{queue}/schedules/s", {"interval_ms": 1000, "message": message}, login)
    else:
        (secured.directory / queue).write_text(value)
        header = f"mortarmq-amqp-bytes={len(encoded)}"
        secured.rows("pub", queue, "--file", queue, "--header", header, "--token", token("web"))

    _, properties, body = get(channel, queue)
    channel.queue_delete(queue)
    assert (properties, body) == (pika.BasicProperties(user_id=stored, **others), b"body")


def test_removed_token(secured: Node, log_in: LogIn, channel: Any) -> None:
    former = log_in("former")
    secured.config_file.write_text(json.dumps(secured.config | {"tokens": TOKENS}))
    secured.send_signal(signal.SIGHUP)

    with refused(320, "credentials"):
        former.sleep(30)
    channel.basic_qos()


@pytest.mark.parametrize(
    ("verb", "route", "change"),
    [("DELETE", "", None), ("PUT", "/password", {"new_password": PASSWORD * 2}), ("PUT", "/grants", {"grants": []})],
)
def test_changed_user(secured: Node, log_in: LogIn, name: str, verb: str, route: str, change: Any) -> None:
    grants = [{"action": "consume", "patterns": ["*"]}]
    secured.http("POST", "/v1/users", {"username": name, "password": PASSWORD, "grants": grants})
    connection = log_in(name, password=PASSWORD)
    # The connection becomes idle, and must still notice.
    connection.sleep(1.1)

    secured.http(verb, f"/v1/users/{name}{route}", change)
    with refused(320, "credentials"):
        connection.sleep(20)
