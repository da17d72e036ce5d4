"""Forked children. Each case is a program of its own, because the test process has threads."""

import os
import signal
import subprocess
import sys
import textwrap
from contextlib import suppress

import pytest

PRELUDE = """
import asyncio, multiprocessing, os, signal, sys, threading, time
from mortarmq import *

style, topic = sys.argv[1:]
Process = multiprocessing.get_context("fork").Process

def in_child(function):
    child = Process(target=function)
    child.start()
    child.join()
    assert child.exitcode == 0

def work(handler, **options):
    async def call(message):
        return handler(message)

    async def main():
        worker = AsyncWorker(AsyncClient(), topic, call, **options)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print, "the parent got SIGTERM")
        await worker.run(until_empty=True)

    if style == "asyncio":
        asyncio.run(main())
    else:
        Worker(Client(), topic, handler, **options).run(until_empty=True)
"""
USE_UVLOOP = "import uvloop; asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop\n"


@pytest.fixture
def run(broker, topic, pytestconfig):
    """Runs a program, and returns the lines that it prints."""
    prelude = PRELUDE + (USE_UVLOOP if pytestconfig.getoption("uvloop") else "")

    def run(program, style="blocking"):
        command = [sys.executable, "-u", "-c", prelude + textwrap.dedent(program), style, topic]
        variables = os.environ | {"MORTARMQ_URL": broker.url}
        with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True, process_group=0) as process:
            try:
                output, _ = process.communicate()
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

        assert process.returncode == 0
        return output.splitlines()

    return run


def test_p2_child_opens_its_own_connection(run, style):
    program = """
        import random
        # Each connection has one parser. An audit hook would miss the sockets of uvloop.
        from mortarmq import _http
        _http._Parser = lambda create=_http._Parser: print("connect") or create()
        client = AsyncClient() if style == "asyncio" else Client()

        def publish(loop):
            random.seed(1)
            result = client.publish(topic, 1)
            print((loop.run_until_complete(result) if style == "asyncio" else result).sequence)

        loop = asyncio.new_event_loop()
        publish(loop)
        in_child(lambda: publish(asyncio.new_event_loop()))
        in_child(lambda: asyncio.run(client.aclose()) if style == "asyncio" else client.close())
        publish(loop)
    """
    assert run(program, style) == ["connect", "1", "connect", "2", "3"]


def test_child_takes_no_inherited_lock(run):
    program = """
        client = Client()
        with client._http._pool._optional_thread_lock:
            in_child(client.close)
            in_child(lambda: print(client.publish(topic, 1).sequence))
    """
    assert run(program) == ["1"]


def test_handler_can_terminate_its_child(run, style):
    program = """
        def handle(message):
            child = Process(target=time.sleep, args=(100,))
            child.start()
            time.sleep(message.json())
            child.terminate()
            child.join()
            print(child.exitcode)

        Client().publish_batch(topic, [0, 0, 0, 0.1])
        work(handle)
    """
    assert run(program, style) == ["-15"] * 4


def test_child_gets_the_earlier_signal_handlers(run):
    program = """
        def show():
            print(signal.getsignal(signal.SIGTERM).__name__, signal.getsignal(signal.SIGINT).__name__)
            print(signal.pthread_sigmask(signal.SIG_BLOCK, []))

        signal.signal(signal.SIGTERM, print)
        signal.signal(signal.SIGINT, max)
        Client().publish(topic, 1)
        work(lambda _: in_child(show))
    """
    assert run(program) == ["print max", "set()"]


def test_child_exits_when_it_leaves_the_handler(run, style):
    program = """
        def handle(message):
            if pid := os.fork():
                print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            else:
                return eval(message.text)

        Client().publish_batch(topic, ["Publish(topic, [1])", "sys.exit(7)", "1 / 0"])
        work(handle, prefetch=5)
        print(Client().get_group(topic)["produced"])
    """
    assert run(program, style) == ["0", "7", "1", "3"]


def test_child_can_run_an_inherited_worker(run):
    program = """
        def handle(message):
            print(message.text)
            if message.text == "parent":
                in_child(worker.run)
            worker.stop()

        Client().publish_batch(topic, ["parent", "child"])
        worker = Worker(Client(), topic, handle)
        worker.run()
        print(Client().get_group(topic)["delivered"])
    """
    assert run(program) == ["parent", "child", "2"]


def test_child_leaves_the_test_broker_alone(run):
    program = """
        from mortarmq.testing import Broker

        with Broker() as broker:
            Client(broker.url).create_topic("kept")
            if not (pid := os.fork()):
                try:
                    broker.kill()
                except RuntimeError:
                    print("refused")
                sys.exit()

            os.waitpid(pid, 0)
            broker.restart()
            print(Client(broker.url).get_topic("kept")["name"])
    """
    assert run(program) == ["refused", "kept"]


def test_p4_inherited_pool_stops_the_worker(run, style):
    program = """
        from mortarmq import postgres
        from psycopg_pool import AsyncConnectionPool, ConnectionPool

        def child():
            try:
                if style == "asyncio":
                    once = postgres.async_idempotent(pool, scope="test", key=Delivery.json)
                    handler = once(lambda *_: asyncio.sleep(0))
                    asyncio.run(AsyncWorker(AsyncClient(), topic, handler).run(until_empty=True))
                else:
                    work(postgres.idempotent(pool, scope="test", key=Delivery.json)(lambda *_: None))
            except RuntimeError as error:
                print("another process" in str(error))

        if style == "asyncio":
            pool = AsyncConnectionPool(open=False)
            asyncio.new_event_loop().run_until_complete(pool.open(wait=True))
        else:
            pool = ConnectionPool(open=True)
            pool.wait()

        Client().publish(topic, 1)
        in_child(child)
        work(lambda message: print(message.attempt))
        os._exit(0)
    """
    assert run(program, style) == ["True", "1"]


@pytest.mark.parametrize("adapter", ["sqlite.idempotent(file", "postgres.idempotent(pool"], ids=["sqlite", "postgres"])
def test_child_leaves_the_transaction_alone(run, adapter, tmp_path):
    program = f"""
        from mortarmq import postgres, sqlite
        from psycopg_pool import ConnectionPool

        file = {str(tmp_path / "db")!r}
        with ConnectionPool(open=True) as pool:
            @{adapter}, scope="test", key=lambda _: file)
            def handler(message, db):
                os.waitpid(os.fork() or sys.exit(), 0)
                print("applied")

            handler(Delivery(b""))
            handler(Delivery(b""))
    """
    assert run(program) == ["applied"]
