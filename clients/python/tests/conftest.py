"""Fixtures. A test that uses `client` or `start` runs with the blocking classes and again with those for asyncio."""

import asyncio
import inspect
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import httpx
import pytest
import uvloop

from mortarmq import AsyncClient, AsyncWorker, Client, Worker
from mortarmq.tasks import App, TaskWorker
from mortarmq.testing import Broker

_names = itertools.count()


def pytest_addoption(parser):
    parser.addoption("--uvloop", action="store_true", help="run only the tests that use an event loop, on uvloop")


def pytest_configure(config):
    # Many tests point an app at a stub, a proxy or a closed port.
    os.environ["MORTARMQ_TEST_REAL_BROKER"] = "1"
    if config.getoption("uvloop"):
        # Event loop policies are deprecated. The second name is the one that `asyncio.run` calls.
        asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop


def pytest_collection_modifyitems(config, items):
    if config.getoption("uvloop"):
        items[:] = filter(uses_event_loop, items)


def uses_event_loop(test):
    if "style" in test.fixturenames:
        return test.callspec.params["style"] == "asyncio"
    return "async" in inspect.getsource(test.function)


class Blocking:
    """Calls an `AsyncClient` from a test's thread."""

    def __init__(self, loop, client):
        self.loop, self.client = loop, client

    def __getattr__(self, name):
        method = getattr(self.client, name)
        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(method(*args, **kwargs), self.loop).result()

    def list_jobs(self, *args, **kwargs):
        async def collect():
            return [job async for job in self.client.list_jobs(*args, **kwargs)]

        return iter(asyncio.run_coroutine_threadsafe(collect(), self.loop).result())

    def close(self):
        self.aclose()


@pytest.fixture(scope="session")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture(scope="session")
def broker():
    """It outlives each test, so it must not capture the apps that later tests point at a stub or a proxy."""
    with Broker(redirect_apps=False) as broker:
        yield broker


@pytest.fixture(params=["blocking", "asyncio"])
def style(request):
    return request.param


@pytest.fixture
def connect(style, loop):
    clients = []

    def connect(*args, **kwargs):
        clients.append(Client(*args, **kwargs) if style == "blocking" else Blocking(loop, AsyncClient(*args, **kwargs)))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def client(connect, broker):
    return connect(broker.url)


@pytest.fixture
def topic(broker):
    """A topic with one partition, whose group retries without a backoff."""
    with Client(broker.url) as client:
        return client.create_topic(f"topic{next(_names)}", partitions=1, retry_backoff_base_ms=0)["name"]


@pytest.fixture
def start(client, loop):
    """Starts a worker in the background, and returns the future of its `run`, with the worker's `stop`.

    For a `Worker`, each call of an `async def` handler runs in an event loop of its own, which nothing cancels.
    """
    runs = []

    def start(topic, handler, *, client=client, until_empty=False, **options):
        async def call(message):
            return await result if inspect.isawaitable(result := handler(message)) else result

        if isinstance(client, Blocking):
            worker = AsyncWorker(client.client, topic, call, **options)
            run = asyncio.run_coroutine_threadsafe(worker.run(until_empty=until_empty), loop)
        else:
            blocking = (lambda message: asyncio.run(call(message))) if inspect.iscoroutinefunction(handler) else handler
            worker = Worker(client, topic, blocking, **options)
            run = threads.submit(worker.run, until_empty=until_empty)
        run.stop = worker.stop
        runs.append(run)
        return run

    with ThreadPoolExecutor() as threads:
        yield start
        for run in runs:
            run.stop()
        for run in runs:
            run.exception()


@pytest.fixture
def drain(start):
    """Runs a worker until its group is empty."""
    return lambda *args, **options: start(*args, until_empty=True, **options).result()


@pytest.fixture
def app(mortarmq_broker):
    """An app with an empty broker of its own, so that tests can give their tasks the same names."""
    app = App()
    yield app
    app.close()


@pytest.fixture
def serve(app):
    """Starts a task worker in the background, and returns the future of its `run`, with the worker's `stop`."""
    runs = []

    def serve(app=app, **options):
        worker = TaskWorker(app, **options)
        runs.append(run := threads.submit(worker.run))
        run.stop = worker.stop
        return run

    with ThreadPoolExecutor() as threads:
        yield serve
        for run in runs:
            run.stop()


@pytest.fixture
def stub():
    """A server that sends its `responses` of status, headers and body in turn, and repeats the last."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            server.requests.append((self.path, self.rfile.read(int(self.headers.get("Content-Length", 0)))))
            status, headers, body = server.responses[min(len(server.requests), len(server.responses)) - 1]
            self.send_response(status)
            for name, value in (headers | {"Content-Length": len(body)}).items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(body.encode())

        do_GET = do_POST = respond

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def relay(broker):
    """A proxy that passes each route and a function that forwards the request to `intercept`, for the response."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = http.build_request(self.command, self.path, content=body, headers=self.headers.items())
            response = server.intercept(urlsplit(self.path).path.rpartition("/")[2], lambda: http.send(request))
            with suppress(OSError):
                self.send_response(response.status_code)
                self.end_headers()
                self.wfile.write(response.content)

        do_GET = do_POST = respond

    with (
        httpx.Client(base_url=broker.url, trust_env=False) as http,
        ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server,
    ):
        server.url = f"http://127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()
