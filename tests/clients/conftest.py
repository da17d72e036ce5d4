"""The fixtures of the outbox tests."""

import os
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from harness import until
from harness.nodes import Node, running
from harness.postgres import PASSWORD, running_postgres
from harness.proxy import proxy_to


class Outbox:
    """An empty outbox table, and the relays that serve it. No output of a command may have the password."""

    def __init__(self, server, directory, stack):
        self.server, self.directory, self.stack = server, directory, stack
        self.url = server.url()
        self.logs = []

        self.db = self.connect(autocommit=True)
        self.db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC")
        self.db.execute(self.cli("schema").stdout)

    def connect(self, **options):
        connection = self.server.connect(**options)
        self.stack.callback(connection.close)
        return connection

    def insert(self, topic, value, key=None, db=None):
        statement = "INSERT INTO mortarmq_outbox (topic, key, value) VALUES (%s, %s, %s) RETURNING id"
        return (db or self.db).execute(statement, (topic, key, value.encode())).fetchone()[0]

    def fill(self, topic, count, value="n::text", keys=10):
        """Inserts rows whose values are an SQL expression of their number `n`."""
        rows = f"SELECT %s, mod(n, %s), convert_to({value}, 'UTF8') FROM generate_series(0, %s - 1) n"
        self.db.execute(f"INSERT INTO mortarmq_outbox (topic, key, value) {rows}", (topic, keys, count))

    def select(self, columns, condition="true"):
        return self.db.execute(f"SELECT {columns} FROM mortarmq_outbox WHERE {condition} ORDER BY id").fetchall()

    def wait_until_empty(self, condition="true", timeout_s=40):
        statement = f"SELECT FROM mortarmq_outbox WHERE {condition} LIMIT 1"
        until(lambda: not self.db.execute(statement).rowcount, timeout_s)

    def end_sessions(self):
        """Ends the database sessions of the relays."""
        self.db.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name ~ 'outbox'")

    def cli(self, *arguments, **variables):
        done = subprocess.run(**self._command(arguments, variables), capture_output=True, text=True, timeout=60)
        assert PASSWORD not in done.stdout + done.stderr
        return done

    def status(self, url, *arguments, **variables):
        """Runs `outbox status` with another URL. No error may advise turning TLS off."""
        done = self.cli("status", *arguments, MORTARMQ_OUTBOX_URL=url, **variables)
        assert "disable" not in done.stderr.partition("error")[2]
        return done

    def relay(self, nodes, *arguments, **variables):
        """Starts a relay to nodes or proxies. Its attribute `log` is the path of its output."""
        addresses = ",".join(it.address("admin") if isinstance(it, Node) else it.endpoint for it in nodes)
        self.logs.append(self.directory / f"relay{len(self.logs)}.log")
        with self.logs[-1].open("wb") as log:
            command = self._command(["relay", "--admin", addresses, *arguments], variables)
            process = self.stack.enter_context(subprocess.Popen(**command, stdout=log, stderr=log))
        self.stack.callback(process.kill)
        process.log = self.logs[-1]
        return process

    @contextmanager
    def held_relay(self, node):
        """Starts a relay, and holds back its first batch for the length of a block."""
        proxy = self.stack.enter_context(proxy_to(node.ports["admin"]))
        proxy.allow_posts.clear()
        relay = self.relay([proxy])
        try:
            until(proxy.is_holding.is_set)
            yield relay
        finally:
            proxy.allow_posts.set()

    def _command(self, arguments, variables):
        # These directories hide the contexts and the PostgreSQL files of the person who runs the tests.
        directories = dict.fromkeys(["XDG_CONFIG_HOME", "HOME", "PGSYSCONFDIR"], str(self.directory))
        defaults = {"MORTARMQ_OUTBOX_URL": self.url, **directories}
        return {"args": [os.environ["MORTARMQ_BINARY"], "outbox", *arguments], "env": defaults | variables}


@pytest.fixture(scope="session")
def postgres():
    with running_postgres() as server:
        yield server


@pytest.fixture
def outbox(postgres, tmp_path):
    postgres.start()
    with ExitStack() as stack:
        yield (outbox := Outbox(postgres, tmp_path, stack))

    logs = "".join(log.read_text() for log in outbox.logs)
    print(logs[-4000:])
    assert PASSWORD not in logs


@pytest.fixture
def node(tmp_path):
    with running(node := Node(tmp_path / "node")):
        yield node
