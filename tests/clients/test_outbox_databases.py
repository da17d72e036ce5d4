"""The databases that the relay works with: their hosts, poolers and policies."""

import socket
import socketserver
import struct
import threading

import pytest

from harness import until
from harness.postgres import PASSWORD, running_postgres
from harness.proxy import proxy_to


def with_hosts(*ports):
    return f"postgresql://postgres:{PASSWORD}@{','.join(f'127.0.0.1:{port}' for port in ports)}/postgres"


def test_row_security_hides_no_row(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 3)
    outbox.db.execute(f"""
        CREATE USER limited PASSWORD '{PASSWORD}';
        GRANT SELECT, UPDATE, DELETE ON mortarmq_outbox TO limited;
        ALTER TABLE mortarmq_outbox ENABLE ROW LEVEL SECURITY""")
    outbox.url = outbox.server.url(user="limited")

    def is_refused(*arguments):
        done = outbox.cli(*arguments)
        return done.returncode == 1 and "USING (true)" in done.stderr

    relay = ("relay", "--admin", node.address("admin"))
    for policy in ("TO postgres USING (true)", "USING (id > 1)"):
        outbox.db.execute(f'CREATE POLICY "{policy}" ON mortarmq_outbox {policy}')
        assert (is_refused("status"), is_refused(*relay)) == (True, True), policy

    outbox.db.execute("CREATE POLICY reading ON mortarmq_outbox FOR SELECT TO limited USING (true)")
    assert (outbox.cli("status").stdout[:7], is_refused(*relay)) == ("jobs\t3\t", True)

    outbox.db.execute("CREATE POLICY everything ON mortarmq_outbox USING (true)")
    process = outbox.relay([node])
    outbox.wait_until_empty()

    outbox.db.execute("CREATE POLICY nothing ON mortarmq_outbox AS RESTRICTIVE USING (false)")
    until(lambda: "row-level security" in process.log.read_text())
    assert is_refused("status")


def test_row_security_of_other_tables_changes_nothing(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 3)
    outbox.db.execute(f"""
        CREATE USER archiver PASSWORD '{PASSWORD}';
        CREATE TABLE archive (id bigint);
        ALTER TABLE archive ENABLE ROW LEVEL SECURITY;
        CREATE POLICY positive ON archive USING (id > 0);
        CREATE FUNCTION archive() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO archive VALUES (OLD.id); RETURN OLD; END';
        CREATE TRIGGER archive BEFORE DELETE ON mortarmq_outbox FOR EACH ROW EXECUTE FUNCTION archive();
        CREATE VIEW front WITH (security_invoker) AS SELECT * FROM mortarmq_outbox;
        GRANT ALL ON mortarmq_outbox, archive, front TO archiver""")
    outbox.url = outbox.server.url(user="archiver")
    outbox.relay([node], "--table", "front")
    outbox.wait_until_empty()

    outbox.db.execute("ALTER TABLE mortarmq_outbox ENABLE ROW LEVEL SECURITY")
    assert outbox.cli("status", "--table", "front").returncode == 1
    outbox.db.execute("CREATE POLICY everything ON mortarmq_outbox USING (true)")
    assert outbox.cli("status", "--table", "front").returncode == 0


def test_switchover_is_followed(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    with running_postgres() as old, old.connect(autocommit=True) as db:
        db.execute(outbox.cli("schema").stdout)
        url = with_hosts(old.port, outbox.server.port)
        relay = outbox.relay([node], MORTARMQ_OUTBOX_URL=url)
        until(lambda: "relaying" in relay.log.read_text())

        outbox.insert("absent", "waits")
        outbox.fill("jobs", 3)
        db.execute("ALTER SYSTEM SET default_transaction_read_only = on")
        db.execute("SELECT pg_reload_conf()")
        outbox.wait_until_empty("topic = 'jobs'")
        assert outbox.status(url).stdout.startswith("absent\t1\t")


@pytest.mark.parametrize(("reason", "is_fatal"), [("SASL authentication failed", True), ("query_wait_timeout", False)])
def test_pooler_has_one_code_for_all_errors(outbox, node, reason, is_fatal):
    class Pooler(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.recv(1000)
            fields = f"SFATAL\0C08P01\0M{reason}\0\0".encode()
            self.request.sendall(b"E" + struct.pack("!I", len(fields) + 4) + fields)

    with socketserver.TCPServer(("127.0.0.1", 0), Pooler) as pooler:
        threading.Thread(target=pooler.serve_forever, args=(0.05,), daemon=True).start()
        relay = outbox.relay([node], MORTARMQ_OUTBOX_URL=with_hosts(pooler.server_address[1]))
        until(lambda: reason in relay.log.read_text())
        pooler.shutdown()
    assert ("retrying" not in relay.log.read_text()) == is_fatal
    assert not is_fatal or relay.wait() == 1


def test_standby_is_passed_over_and_never_hides_rows(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    with running_postgres(outbox.server) as standby, standby.connect(autocommit=True) as db:
        until(lambda: outbox.status(standby.url()).returncode == 0)
        db.execute("SELECT pg_wal_replay_pause()")
        outbox.fill("jobs", 3)
        until(lambda: "standby" in outbox.status(standby.url()).stderr)

        url = with_hosts(standby.port, outbox.server.port)
        assert outbox.status(url).stdout.startswith("jobs\t3\t")
        outbox.relay([node], MORTARMQ_OUTBOX_URL=url)
        outbox.wait_until_empty()


@pytest.mark.long
def test_frozen_host_is_passed_over(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 3)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        outbox.relay([node], MORTARMQ_OUTBOX_URL=with_hosts(silent.getsockname()[1], outbox.server.port))
        outbox.wait_until_empty()


def test_ready_node_that_takes_no_batch_is_passed_over(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 3)
    with proxy_to(node.ports["admin"]) as proxy:
        proxy.inspect = lambda data: 502 if data.startswith(b"POST") else None
        outbox.relay([proxy, node])
        outbox.wait_until_empty()
    assert node.balance("jobs")["produced"] == 3
