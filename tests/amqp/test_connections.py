"""The handshake, framing, heartbeats, limits and the end of a connection."""

import os
import resource
import select
import signal
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pika
import pytest
from pika.spec import Basic, Channel, Confirm, Connection, Queue

from harness import until
from harness.nodes import Node, request, running
from support import declare, drain, exists, get, ready, refused
from support.frames import PROTOCOL_HEADER, Peer, announce, body, frame, header, method, publish

MIB = 1 << 20
HEARTBEAT = frame(8, 0, b"")
CLOSE = Connection.Close(200, "", 0, 0)
PUBLISH = method(1, Basic.Publish())


@pytest.fixture
def peer(url: str) -> Iterator[Peer]:
    with Peer(url) as peer:
        yield peer


def nested_table(depth: int) -> bytes:
    return b"".join((7 * level).to_bytes(4) + b"\1aF" for level in range(depth, 0, -1)) + bytes(4)


def metrics(node: Node) -> str:
    return request(node.ports["admin"], "GET", "/metrics").body.decode()


def resident_bytes(node: Node) -> int:
    assert node.process
    pages = Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]
    return int(pages) * resource.getpagesize()


def test_offer(peer: Peer) -> None:
    assert peer.log_in() == Connection.Tune(2047, 131_072, 60)


@pytest.mark.parametrize("greeting", [b"AMQP\0\1\0\0", b"AMQP\1\1\x08\0", b"GET / HTTP/1.1\r\n\r\n", b"\x16\3\1"])
def test_other_protocol(node: Node, peer: Peer, greeting: bytes) -> None:
    peer.send(greeting)
    assert peer.input.read() == PROTOCOL_HEADER


def test_command_line_names_the_wrong_port(node: Node) -> None:
    assert "this port speaks AMQP" in node.cli("pub", "orders", "x", "--server", node.address("amqp")).stderr


@pytest.mark.parametrize(("channels", "frame_max"), [(2048, 8192), (0, 8192), (1, 131_073), (1, 0), (1, 4095)])
def test_tuning_outside_the_offer(node: Node, peer: Peer, channels: int, frame_max: int) -> None:
    peer.log_in()
    assert peer.call(0, Connection.TuneOk(channels, frame_max, 0), Connection.Close).reply_code == 530


def test_large_frame_before_login(node: Node, peer: Peer) -> None:
    peer.send(PROTOCOL_HEADER, frame(1, 0, bytes(8193))[:7])
    assert peer.expect(Connection.Start).server_properties["product"] == "MortarMQ"
    assert peer.expect(Connection.Close).reply_code == 501


def test_handshake_in_one_write(peer: Peer) -> None:
    steps = [Connection.StartOk({}, "PLAIN", "\0guest\0guest"), Connection.TuneOk(1, 8192, 0), Connection.Open(), CLOSE]
    peer.send(PROTOCOL_HEADER, *(method(0, step) for step in steps))

    for reply in Connection.Start, Connection.Tune, Connection.OpenOk, Connection.CloseOk:
        peer.expect(reply)


@pytest.mark.long
def test_handshake_timeout(url: str) -> None:
    start = time.monotonic()
    with Peer(url) as peer:
        peer.log_in()
        assert peer.input.read() == b""
    assert time.monotonic() - start > 9.9


BAD_INPUT = {
    "frame_type": (501, frame(9, 1, b"")),
    "frame_end": (501, HEARTBEAT[:-1] + b"\0"),
    "frame_size": (501, b"\3\0\1\xff\xff\xff\xff"),
    "truncated_method": (501, frame(1, 1, b"\0\x32\0\x0a\0")),
    "binary_name": (501, method(1, Queue.Declare(queue=b"\xff"))),
    "truncated_header": (501, PUBLISH + frame(2, 1, b"\0\x3c")),
    "closed_channel": (504, method(2, Basic.Qos())),
    "content_on_closed_channel": (505, body(2, b"a")),
    "second_open": (504, method(1, Channel.Open())),
    "method_on_zero": (504, method(0, Basic.Qos())),
    "second_connection_open": (504, method(0, Connection.Open())),
    "close_on_channel": (503, method(1, CLOSE)),
    "heartbeat_on_channel": (505, frame(8, 1, b"")),
    "content_on_zero": (505, body(0, b"a")),
    "stray_header": (505, header(1, 0)),
    "stray_body": (505, body(1, b"a")),
    "missing_header": (505, PUBLISH + body(1, b"a")),
    "missing_body": (505, announce(1, "", 1) + PUBLISH),
    "immediate": (540, method(1, Basic.Publish(immediate=True)) + header(1, 0)),
    "prefetch_size": (540, method(1, Basic.Qos(prefetch_size=1))),
}
# RabbitMQ accepts these, or has no specific code for them.
STRICTER = {
    "unknown_method": (501, frame(1, 1, b"\0\x3c\x03\xe7")),
    "long_body": (501, announce(1, "", 1) + body(1, b"ab")),
    "nested_arguments": (501, frame(1, 1, b"\0\x32\0\x0a\0\0\0\4" + nested_table(18_000))),
    "nested_headers": (501, PUBLISH + header(1, 0, b"\x20\0" + nested_table(18_000))),
    "high_channel": (504, method(2048, Channel.Open())),
}


@pytest.mark.parametrize("case", BAD_INPUT | STRICTER)
def test_bad_input_closes_only_its_connection(peer: Peer, channel: Any, case: str) -> None:
    if case in STRICTER and "AMQP_URL" in os.environ:
        pytest.skip("specific to MortarMQ")

    code, data = (BAD_INPUT | STRICTER)[case]
    peer.open().send(data)
    assert peer.expect(Connection.Close).reply_code == code
    channel.basic_qos()


def test_update_secret_keeps_the_connection(peer: Peer) -> None:
    peer.open().call(0, Connection.UpdateSecret("new", "rotation"), Connection.UpdateSecretOk)
    peer.call(1, Basic.Qos(), Basic.QosOk)


def test_the_client_closes_the_socket_first(node: Node, peer: Peer) -> None:
    peer.open().call(0, CLOSE, Connection.CloseOk)

    # amqplib sends its close ahead of the publishes that it has queued.
    for _ in range(5):
        assert select.select([peer.socket], [], [], 0.5)[0] == [], "the broker did not wait for the client"
        peer.send(publish(1, "absent", b"late"))


@pytest.mark.long
def test_a_closed_connection_ends_in_time(node: Node, peer: Peer) -> None:
    peer.open().call(0, CLOSE, Connection.CloseOk)
    peer.socket.settimeout(60)
    assert peer.input.read() == b""


@pytest.mark.parametrize("nowait", [False, True])
def test_delete_is_answered_before_its_cancels(peer: Peer, name: str, nowait: bool) -> None:
    peer.open()
    for _ in range(10):
        peer.call(1, Queue.Declare(queue=name, durable=True), Queue.DeclareOk)
        for tag in "ab":
            peer.call(1, Basic.Consume(queue=name, consumer_tag=tag), Basic.ConsumeOk)

        peer.send(method(1, Queue.Delete(queue=name, nowait=nowait)))
        if not nowait:
            peer.expect(Queue.DeleteOk)
        assert {peer.expect(Basic.Cancel).consumer_tag for _ in "ab"} == {"a", "b"}


def test_p6_no_close_ok_after_an_error(node: Node, peer: Peer) -> None:
    peer.open().send(body(1, b"a"), method(0, CLOSE))
    peer.expect(Connection.Close)
    assert peer.input.read() == b""


@pytest.mark.parametrize("acks", [[9], [9, 1]])
def test_p6_no_close_ok_after_a_discarded_ack(node: Node, peer: Peer, queue: str, acks: list[int]) -> None:
    peer.open().send(publish(1, queue, b""))
    peer.call(1, Basic.Get(queue=queue), Basic.GetOk)
    peer.receive()

    peer.send(*(method(1, Basic.Ack(tag)) for tag in acks), method(0, CLOSE))
    peer.expect(Channel.Close)
    peer.expect(Connection.Close if 1 in acks else Connection.CloseOk)


def test_race_for_an_exclusive_queue(node: Node, name: str) -> None:
    with ExitStack() as stack:
        peers = [stack.enter_context(Peer(node.amqp_url)).open() for _ in range(8)]
        for peer in peers:
            peer.send(method(1, Queue.Declare(queue=name, exclusive=True)))

        assert sorted(getattr(peer.receive(), "reply_code", 0) for peer in peers) == [0] + [405] * 7


def test_oversized_message_closes_its_channel(peer: Peer) -> None:
    peer.open().send(publish(1, "", bytes(17 * MIB)))
    assert peer.expect(Channel.Close).reply_code == 406

    peer.send(method(1, Channel.CloseOk()), method(1, Channel.Open()))  # type: ignore[no-untyped-call]
    peer.expect(Channel.OpenOk)


def test_interleaved_publishes_byte_by_byte(peer: Peer, channel: Any, queue: str) -> None:
    peer.open(channels=2)
    frames = [announce(1, queue, 4), body(1, b"ab"), publish(2, queue, b""), HEARTBEAT, body(1, b"cd")]
    for byte in b"".join(frames):
        peer.send(bytes([byte]))
        time.sleep(0.001)

    until(lambda: ready(channel, queue) == 2)
    assert sorted(drain(channel, queue)) == [b"", b"abcd"]


def test_body_is_split_at_frame_max(peer: Peer, confirming: Any, queue: str) -> None:
    data = os.urandom(8184 * 300)
    confirming.basic_publish("", queue, data)

    peer.open(frame_max=8192).call(1, Basic.Get(queue=queue), Basic.GetOk)
    assert peer.receive().body_size == len(data)
    assert b"".join(peer.receive().fragment for _ in range(300)) == data


def test_nul_in_names(channel: Any, name: str) -> None:
    name += "\0"
    assert channel.queue_declare(name, durable=True).method.queue == name
    channel.basic_publish("", name, b"")
    assert get(channel, name)[0].routing_key == name


def test_every_channel_can_be_open(peer: Peer) -> None:
    peer.open(channels=2047).call(0, CLOSE, Connection.CloseOk)


def test_heartbeats(peer: Peer, connection: Any, name: str) -> None:
    peer.open(heartbeat=3).send(method(1, Queue.Declare(queue=name, exclusive=True, nowait=True)))
    for _ in range(6):
        peer.expect(pika.frame.Heartbeat)
        silent_since = time.monotonic()
        peer.send(HEARTBEAT)
    assert exists(connection, name)

    until(lambda: not exists(connection, name))
    assert time.monotonic() - silent_since > 5.99


def test_publishes_outlive_their_socket(url: str, channel: Any, queue: str) -> None:
    with Peer(url) as peer:
        peer.open().send(publish(1, queue, b"a") * 5000)
    until(lambda: ready(channel, queue) == 5000)


def test_client_that_writes_before_it_reads(peer: Peer, confirming: Any, queue: str) -> None:
    for _ in range(30):
        confirming.basic_publish("", queue, bytes(MIB))
    results = declare(confirming)

    peer.open().call(1, Basic.Consume(queue=queue), Basic.ConsumeOk)
    peer.send(publish(1, results, bytes(MIB)) * 30)
    until(lambda: ready(confirming, results) == 30)
    until(lambda: getattr(peer.receive(), "delivery_tag", 0) == 30, interval_s=0)


def test_large_deliveries_resume_without_an_ack(node: Node, peer: Peer, confirming: Any, queue: str) -> None:
    # Heartbeats and renewals would also resume them.
    node.cli("topics", "set", queue, "session_ms=300000", "lease_ms=3600000")
    for _ in range(8):
        confirming.basic_publish("", queue, bytes(6 * MIB))

    peer.open().call(1, Basic.Consume(queue=queue), Basic.ConsumeOk)
    for tag in range(1, 9):
        time.sleep(0.2)
        until(lambda tag=tag: getattr(peer.receive(), "delivery_tag", 0) == tag, interval_s=0)


@pytest.mark.long
def test_client_that_never_reads(node: Node, peer: Peer) -> None:
    returned = method(1, Basic.Publish(routing_key="absent", mandatory=True)) + header(1, MIB) + body(1, bytes(MIB))
    peer.open().socket.settimeout(90)

    with suppress(ConnectionError):
        peer.send(returned * 100)
    assert "reads too slowly" in (node.directory / "log").read_text()


def test_send_budget_covers_all_channels(node: Node, url: str, confirming: Any, queue: str) -> None:
    with ExitStack() as peers:
        for _ in range(10):
            peer = peers.enter_context(Peer(url)).open(channels=2)
            for number in (1, 2):
                peer.call(number, Basic.Qos(prefetch_count=1), Basic.QosOk)
                peer.call(number, Basic.Consume(queue=queue), Basic.ConsumeOk)

        for _ in range(20):
            confirming.basic_publish("", queue, bytes(15 * MIB))
        until(lambda: confirming.queue_declare(queue, passive=True).method.consumer_count < 20, interval_s=1)
    confirming.queue_delete(queue)


@pytest.mark.parametrize("channels", [1, 50])
def test_backlog_of_many_consumers(node: Node, tmp_path: Path, connect: Callable[..., Any], channels: int) -> None:
    node = Node(tmp_path, amqp=True)
    with running(node):
        channel = connect(node.amqp_url).channel()
        channel.confirm_delivery()
        queues = [declare(channel) for _ in range(50)]
        for queue in queues:
            channel.queue_bind(queue, "amq.fanout")
        for _ in range(40):
            channel.basic_publish("amq.fanout", "", bytes(100_000))

        # A restart frees the memory that the publishes took.
        assert node.process
        node.send_signal(signal.SIGTERM)
        assert node.process.wait(30) == 0
        node.start()
        until(node.is_ready)

        before = resident_bytes(node)
        with Peer(node.amqp_url).open(channels) as peer:
            peer.send(*(method(n % channels + 1, Basic.Consume(queue=queue)) for n, queue in enumerate(queues)))
            time.sleep(1)

            for _ in range(50 * 40):
                until(lambda: isinstance(peer.receive(), Basic.Deliver), interval_s=0)
                assert resident_bytes(node) - before < 80 * MIB
                # The client must stay slower than the broker.
                time.sleep(0.005)


def test_node_settings(node: Node, tmp_path: Path, connect: Callable[..., Any]) -> None:
    node = Node(tmp_path, amqp=True, amqp_consumer_timeout_ms="1s", amqp_ignored_arguments=["x-team"])
    assert "start with x-" in node.cli("serve", "--amqp-ignored-arguments", '["team"]').stderr

    with running(node):
        channel = connect(node.amqp_url).channel()
        queue = declare(channel, team="billing")
        channel.basic_publish("", queue, b"")
        channel.basic_consume(queue, lambda *_: None)
        with refused(406, "1000"):
            channel.start_consuming()


def test_connection_limit(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, max_connections=4)
    with running(node), ExitStack() as peers:
        for _ in range(4):
            peers.enter_context(Peer(node.amqp_url)).open()

        assert "max_connections" in peers.enter_context(Peer(node.amqp_url)).expect(Connection.Close).reply_text
        assert 'mortarmq_listener_connections{listener="amqp"} 4\n' in metrics(node)

        peers.close()
        until(lambda: 'mortarmq_listener_connections{listener="amqp"} 0\n' in metrics(node))


def test_idle_connection_memory(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True)
    with running(node), ExitStack() as peers:
        before = resident_bytes(node)
        for _ in range(800):
            peers.enter_context(Peer(node.amqp_url)).open()

        until(lambda: resident_bytes(node) - before < 800 * 64 * 1024)


def test_channels_share_a_budget(tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, receive_budget_bytes="32MiB")
    with running(node), ExitStack() as peers:
        # Each connects only in its turn, because a handshake has a time limit.
        _, greedy, _ = (peers.enter_context(Peer(node.amqp_url)).open(channels=it) for it in (2000, 1088, 8))

        reply = greedy.call(1089, Channel.Open(), object)
        assert (reply if isinstance(reply, Connection.Close) else greedy.receive()).reply_code == 506


def test_receive_budget(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, receive_budget_bytes="32MiB")
    with running(node), Peer(node.amqp_url) as greedy, Peer(node.amqp_url) as other:
        greedy.open(channels=3).send(*(announce(it, "", 15 * MIB) + body(it, bytes(11 * MIB)) for it in (1, 2, 3)))
        assert greedy.expect(Connection.Close).reply_code == 506

        other.open().call(1, Confirm.Select(), Confirm.SelectOk)
        for _ in range(3):
            other.send(publish(1, "", bytes(15 * MIB)))
            other.expect(Basic.Ack)


def test_waiting_publishers_share_the_budget(node: Node, tmp_path: Path, connect: Callable[..., Any]) -> None:
    node = Node(tmp_path, amqp=True, receive_budget_bytes="32MiB", max_delayed_per_partition=1)
    with running(node), ExitStack() as peers:
        channel = connect(node.amqp_url).channel()
        channel.confirm_delivery()
        full, other = declare(channel), declare(channel)
        channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.queue_bind(full, "later")
        delay = pika.BasicProperties(headers={"x-delay": 3_600_000})
        channel.basic_publish("later", "", b"", delay)

        before = resident_bytes(node)
        waiting = method(1, Basic.Publish(exchange="later")) + header(1, 0, b"".join(delay.encode()))
        for _ in range(20):
            peer = peers.enter_context(Peer(node.amqp_url)).open()
            peer.socket.settimeout(0.2)
            with suppress(TimeoutError):
                peer.send(waiting, publish(1, full, bytes(30_000)) * 300)
        assert resident_bytes(node) - before < 60 * MIB

        channel.basic_publish("", other, bytes(2 * MIB))
        node.http("POST", f"/v1/topics/{other}/produce", bytes(MIB))
        for _ in range(2):
            channel.basic_ack(channel.basic_get(other)[0].delivery_tag)
        until(lambda: node.balance(other).get("delivered") == 2)


def test_http_bodies_count_toward_the_budget(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, receive_budget_bytes="32MiB")

    def status() -> int:
        headers = {"Content-Type": "application/json"}
        return request(node.ports["http"], "POST", "/v1/topics/absent/produce/batch", b" " * 4 * MIB, headers).status

    with running(node):
        with Peer(node.amqp_url) as first, Peer(node.amqp_url) as second:
            for peer in (first, second):
                peer.open().send(announce(1, "", 15 * MIB))
                peer.call(2, Channel.Open(), Channel.OpenOk)
            assert status() == 503

        until(lambda: status() != 503)


@pytest.mark.long
def test_stalled_publisher_yields_the_budget(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, receive_budget_bytes="32MiB")
    with running(node), ExitStack() as peers:
        *stalled, waiting = (peers.enter_context(Peer(node.amqp_url)).open() for _ in range(3))
        for peer in stalled:
            peer.send(announce(1, "", 15 * MIB))
            peer.call(2, Channel.Open(), Channel.OpenOk)

        waiting.call(1, Confirm.Select(), Confirm.SelectOk)
        waiting.send(publish(1, "", bytes(15 * MIB)))
        waiting.expect(Basic.Ack)

        closed = [peer for peer in stalled if select.select([peer.socket], [], [], 0)[0]]
        assert "too slowly" in closed[0].expect(Connection.Close).reply_text


def test_tls(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True, tls_cert="mortarmq-cert.pem", tls_key="mortarmq-key.pem")
    assert node.cli("init").returncode == 0
    options = pika.SSLOptions(ssl.create_default_context(cafile=tmp_path / "mortarmq-ca.pem"), "localhost")

    with ExitStack() as stack:
        node.start()
        stack.callback(node.kill)
        until(lambda: f"amqp    amqps://{node.address('amqp')}" in (tmp_path / "log").read_text())

        parameters = pika.ConnectionParameters("127.0.0.1", node.ports["amqp"], ssl_options=options)
        channel = stack.enter_context(pika.BlockingConnection(parameters)).channel()
        queue = declare(channel)
        data = os.urandom(8 * MIB)
        channel.basic_publish("", queue, data)
        assert get(channel, queue)[2] == data

        plain = stack.enter_context(Peer(node.amqp_url))
        plain.send(PROTOCOL_HEADER)
        assert "amqps://" in plain.expect(Connection.Close).reply_text


def test_shutdown_confirms_what_it_stores(node: Node, tmp_path: Path, connect: Callable[..., Any]) -> None:
    node = Node(tmp_path, amqp=True)
    with running(node), Peer(node.amqp_url) as peer:
        peer.open().call(1, Queue.Declare(queue="kept"), Queue.DeclareOk)
        peer.call(1, Queue.Declare(queue="temporary", exclusive=True), Queue.DeclareOk)
        peer.call(1, Confirm.Select(), Confirm.SelectOk)
        peer.send(publish(1, "kept", b"a") * 3000)
        confirmed = peer.expect(Basic.Ack).delivery_tag

        node.send_signal(signal.SIGTERM)
        while isinstance(reply := peer.receive(), Basic.Ack):
            confirmed = reply.delivery_tag
        assert reply.reply_code == 320
        assert node.process
        assert node.process.wait(30) == 0

        node.start()
        until(node.is_ready)
        assert node.balance("kept")["depth"] == confirmed
        assert not exists(connect(node.amqp_url), "temporary")


def test_shutdown_is_graceful_from_the_first_client_on(node: Node, tmp_path: Path) -> None:
    node = Node(tmp_path, amqp=True)

    def is_served() -> bool:
        with suppress(OSError), Peer(node.amqp_url) as peer:
            peer.send(PROTOCOL_HEADER)
            return bool(peer.input.read(1))
        return False

    with ExitStack() as stack:
        stack.callback(node.kill)
        for stops in range(1, 6):
            node.start()
            until(is_served, interval_s=0)
            node.send_signal(signal.SIGTERM)

            assert node.process
            assert node.process.wait(30) == 0
            assert (tmp_path / "log").read_text().count("finishing requests in flight") == stops


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    disk = tmp_path / "disk"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=160m", "tmpfs", disk]).returncode:
        assert os.environ.get("CI", "false") == "false", "cannot mount a tmpfs"
        pytest.skip("needs root")

    yield disk
    subprocess.run(["umount", disk], check=True)


def test_full_disk_blocks_publishes_but_not_acks(node: Node, tmp_path: Path, small_disk: Path) -> None:
    sizes: dict[str, Any] = {"journal_file_bytes": "4MiB", "disk_reserve_bytes": "24MiB"}
    node = Node(tmp_path, amqp=True, data_dir=str(small_disk / "data"), **sizes)
    with running(node), Peer(node.amqp_url) as peer:
        peer.open().call(1, Queue.Declare(queue="jobs"), Queue.DeclareOk)
        peer.send(publish(1, "jobs", b""))
        peer.call(1, Basic.Get(queue="jobs"), Basic.GetOk)
        peer.expect(pika.frame.Header)
        peer.call(1, Confirm.Select(), Confirm.SelectOk)

        with pytest.raises(OSError, match="No space"):
            (small_disk / "filler").write_bytes(bytes(160 * MIB))

        def is_blocked() -> bool:
            peer.send(publish(1, "jobs", bytes(10_000)))
            return isinstance(peer.receive(), Connection.Blocked)

        until(is_blocked)
        peer.send(method(1, Basic.Ack(1)))
        until(lambda: node.balance("jobs").get("delivered") == 1)

        (small_disk / "filler").unlink()
        replies = {type(reply): reply for reply in (peer.receive(), peer.receive())}
        assert replies.keys() == {Basic.Ack, Connection.Unblocked}
        assert node.balance("jobs")["depth"] == replies[Basic.Ack].delivery_tag
