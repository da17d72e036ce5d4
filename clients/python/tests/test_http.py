"""The forms of HTTP that a proxy in front of the broker may use."""

import asyncio
import gc
import socket
import threading
import time

import pytest

from mortarmq import AsyncClient, InvalidRequestError, OutcomeUnknownError

BODY = b'{"messages":[{"id":"a","partition":0,"offset":6}]}'
PLAIN = b"HTTP/1.1 202 Accepted\r\nContent-Length: %d\r\n\r\n%s" % (len(BODY), BODY)


@pytest.fixture
def serve():
    """Starts a server that answers each request with these pieces. Returns its URL and its list of connections."""

    def serve(*pieces, closes=False):
        def accept():
            while True:
                try:
                    connections.append(listener.accept()[0])
                except OSError:
                    return
                threading.Thread(target=respond, args=(connections[-1],), daemon=True).start()

        def respond(connection):
            try:
                while connection.recv(65536):
                    for piece in pieces:
                        connection.sendall(piece)
                        time.sleep(0.01)
                    if closes:
                        return connection.close()
            except OSError:
                pass

        acceptors.append(threading.Thread(target=accept, daemon=True))
        acceptors[-1].start()
        return f"http://127.0.0.1:{listener.getsockname()[1]}", connections

    connections, acceptors = [], []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield serve
        listener.shutdown(socket.SHUT_RDWR)
        # A thread may have accepted a connection that it has yet to list.
        for acceptor in acceptors:
            acceptor.join()
    for connection in connections:
        connection.close()


@pytest.mark.parametrize(
    ("pieces", "closes", "connections"),
    [
        ([PLAIN[:9], PLAIN[9:-3], PLAIN[-3:]], False, 1),
        ([b"HTTP/1.1 103 Early Hints\r\n\r\n", PLAIN], False, 1),
        (
            [b"HTTP/1.1 202 \r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n" % (len(BODY), BODY), b"0\r\n\r\n"],
            False,
            1,
        ),
        ([b"HTTP/1.1 202 Accepted\r\n\r\n", BODY], True, 2),
        ([PLAIN.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)], False, 2),
        ([PLAIN], True, 2),
        ([PLAIN, PLAIN.replace(b"6}", b"1}")], False, 2),
        ([PLAIN + PLAIN.replace(b"6}", b"1}")], False, 2),
    ],
    ids=["split", "interim", "chunked", "until closed", "close", "closed while idle", "surplus", "surplus at once"],
)
def test_a_response_is_read_and_only_a_clean_connection_is_reused(connect, serve, pieces, closes, connections):
    url, accepted = serve(*pieces, closes=closes)
    client = connect(url, timeout=6)
    for _ in range(2):
        assert client.publish("t", 1).sequence == 7
        time.sleep(0.2)
    assert len(accepted) == connections


@pytest.mark.parametrize(
    ("piece", "closes", "cause"),
    [(PLAIN[:-1], True, "closed|reset"), (PLAIN[:-1], False, "timed out"), (b"SSH-2.0\r\n", False, "not HTTP")],
)
def test_p2_a_broken_response_is_an_unknown_outcome(connect, serve, piece, closes, cause):
    url, _ = serve(piece, closes=closes)
    with pytest.raises(OutcomeUnknownError, match=cause):
        connect(url, timeout=0.5).publish("t", 1)


def test_a_refusal_is_read_although_the_server_hangs_up_early(connect, serve):
    url, _ = serve(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n", closes=True)
    with pytest.raises(InvalidRequestError, match="client_max_body_size"):
        connect(url).publish_batch("t", [bytes(2**20)] * 10)


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_async_client_outlives_its_event_loop(broker, topic):
    client = AsyncClient(broker.url)
    assert [asyncio.run(client.publish(topic, 1)).sequence for _ in range(2)] == [1, 2]
    asyncio.run(client.aclose())
    gc.collect()


def test_a_silent_or_closed_address_of_a_name_is_skipped(serve):
    url, _ = serve(PLAIN)

    async def resolve(_, port, **__):
        hosts = ("silent", "closed", "127.0.0.1")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in hosts]

    async def publish():
        async def connect(sock, address):
            sockets[address[0]] = sock
            if address[0] == "silent":
                await asyncio.Event().wait()
            if address[0] == "closed":
                raise ConnectionRefusedError
            # uvloop's `sock_connect` would call the replaced `getaddrinfo`.
            sock.setblocking(True)
            sock.connect(address)

        loop = asyncio.get_running_loop()
        loop.getaddrinfo, loop.sock_connect = resolve, connect
        async with AsyncClient(url.replace("127.0.0.1", "localhost")) as client:
            return await client.publish("t", 1)

    sockets = {}
    assert asyncio.run(publish()).sequence == 7
    assert [sockets[host].fileno() for host in ("silent", "closed")] == [-1, -1]


def test_an_ip_address_needs_no_thread(serve):
    url, _ = serve(PLAIN)

    async def publish():
        await asyncio.get_running_loop().shutdown_default_executor()
        async with AsyncClient(url) as client:
            return await client.publish("t", 1)

    assert asyncio.run(publish()).sequence == 7


def test_a_connect_that_is_canceled_gives_up_its_socket(serve):
    url, _ = serve(PLAIN)

    async def request():
        async def connect(protocol, *, sock, **options):
            sockets.append(sock)
            asyncio.current_task().cancel()
            return await create_connection(protocol, sock=sock, **options)

        loop = asyncio.get_running_loop()
        create_connection, loop.create_connection = loop.create_connection, connect
        async with AsyncClient(url.replace("127.0.0.1", "localhost")) as client:
            await client.get_topic("t")

    sockets = []
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(request())
    assert [sock.fileno() for sock in sockets] == [-1]


@pytest.mark.parametrize("blocker", ["timer", "reader"])
def test_a_response_that_arrives_while_the_loop_is_blocked_is_read(serve, blocker):
    url, _ = serve(*[b""] * 10, PLAIN)

    async def publish(near, far):
        def block():
            loop.remove_reader(near)
            time.sleep(0.8)

        loop = asyncio.get_running_loop()
        loop.add_reader(near, block)
        loop.call_later(0.05, block if blocker == "timer" else lambda: far.send(b"x"))
        async with AsyncClient(url, timeout=0.6) as client:
            return await client.publish("t", 1)

    near, far = socket.socketpair()
    with near, far:
        assert asyncio.run(publish(near, far)).sequence == 7


def test_a_node_that_hangs_up_at_once_is_skipped(serve):
    """A TCP proxy without a backend does that."""
    url, _ = serve(PLAIN)

    async def publish():
        async def connect(protocol, host, port, **options):
            transport, connection = await create_connection(protocol, host, port, **options)
            if port == proxy.getsockname()[1]:
                proxy.accept()[0].close()
                await connection.closed
            return transport, connection

        loop = asyncio.get_running_loop()
        create_connection, loop.create_connection = loop.create_connection, connect
        async with AsyncClient([f"http://127.0.0.1:{proxy.getsockname()[1]}", url], timeout=600) as client:
            return await asyncio.wait_for(client.publish("t", 1), 30)

    with socket.create_server(("127.0.0.1", 0)) as proxy:
        assert asyncio.run(publish()).sequence == 7
