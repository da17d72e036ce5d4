"""The databases that the relay works with: their URLs, certificates, hosts and policies. libpq is the reference."""

import socket
import socketserver
import struct
import subprocess
import threading
from contextlib import contextmanager

import psycopg
import pytest

from harness import until
from harness.postgres import PASSWORD, running_postgres
from harness.proxy import proxy_to

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
LEAF = "-addext basicConstraints=CA:FALSE -addext subjectAltName="


def status(outbox, url, *arguments):
    done = outbox.cli("status", *arguments, MORTARMQ_OUTBOX_URL=url)
    assert "disable" not in done.stderr.partition("error")[2]
    return done


def is_accepted_by_libpq(url):
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError:
        return False
    return True


def with_hosts(*ports):
    return f"postgresql://postgres:{PASSWORD}@{','.join(f'127.0.0.1:{port}' for port in ports)}/postgres"


def test_urls_of_libpq_work(outbox):
    server = outbox.server
    parameters = """target_session_attrs=primary target_session_attrs=prefer-standby keepalives_count=3
        gssencmode=disable client_encoding=LATIN1 sslmode=allow sslcompression=0 fallback_application_name=a
        sslmode=disable&sslrootcert=absent.pem application_name=a@b load_balance_hosts=random passfile=absent sslsni=0
        ssl_min_protocol_version=TLSv1.2 sslmode=require&sslmode=disable connect_timeout=0 options= krbsrvname=a
        sslcert=absent.pem&sslrootcert=absent.pem sslcertmode=disable ssl_min_protocol_version=tlsv1.2"""
    urls = [f"{outbox.url}?{query}" for query in parameters.split()]
    start = f"postgres://postgres:{PASSWORD}@"
    urls += [
        f"{start}127.0.0.1/postgres?port={server.port}",
        f"{start}127.0.0.1:1/postgres?host={server.directory}&port={server.port}",
        f"{start}/postgres?host=127.0.0.1,127.0.0.1&port=1,{server.port}",
        f"{start}/postgres?hostaddr=127.0.0.1&port={server.port}",
        f"{server.socket_url()}&sslmode=require",
    ]
    for url in urls:
        assert (is_accepted_by_libpq(url), status(outbox, url).returncode) == (True, 0), url

    assert status(outbox, f"{start}/postgres?host=127.0.0.1&host=/absent&port={server.port}").returncode == 0
    assert "client_encoding" in status(outbox, f"{outbox.url}?client_encoding=LATIN1").stderr
    for query in ("gssencmode=require", "sslcrl=revoked.pem", "require_auth=md5"):
        refused = status(outbox, f"{outbox.url}?{query}")
        assert (refused.returncode, query.partition("=")[0] in refused.stderr) == (2, True)


class Certificates:
    """Makes certificates as PostgreSQL's manual does, and gives one to the server."""

    def __init__(self, outbox):
        self.outbox, self.directory = outbox, outbox.directory
        (self.directory / "ca.ext").write_text("basicConstraints=critical,CA:TRUE")

    def openssl(self, command):
        subprocess.run(["openssl", *command.split()], cwd=self.directory, check=True, capture_output=True)

    def with_extensions(self, name, subject, options="", issuer=None):
        signer = f"-CA {issuer}.pem -CAkey {issuer}.key" if issuer else ""
        key = "" if "-newkey" in options else KEY
        self.openssl(f"req -x509 {key} -keyout {name}.key -out {name}.pem -subj /CN={subject} {signer} {options}")

    def from_request(self, name, subject, issuer, options=""):
        self.openssl(f"req -new {KEY} -keyout {name}.key -out request -subj /CN={subject}")
        self.openssl(f"x509 -req -in request -CA {issuer}.pem -CAkey {issuer}.key -out {name}.pem {options}")

    def serve(self, *chain, **settings):
        files = {"cert": [f"{name}.pem" for name in chain], "key": [f"{chain[0]}.key"], "ca": ["ca.pem"]}
        for kind, names in files.items():
            text = "".join((self.directory / name).read_text() for name in names)
            settings[f"ssl_{kind}_file"] = self.outbox.server.write(kind, text)
        self.configure(*(f"SET {name} = '{value}'" for name, value in (settings | {"ssl": "on"}).items()))

    def configure(self, *changes):
        db = self.outbox.db
        loaded = db.execute("SELECT pg_conf_load_time()").fetchone()
        for change in changes:
            db.execute(f"ALTER SYSTEM {change}")
        db.execute("SELECT pg_reload_conf()")
        until(lambda: db.execute("SELECT pg_conf_load_time()").fetchone() != loaded)

    @contextmanager
    def rule(self, text):
        """Replaces the server's rules for access."""
        file = self.outbox.server.directory / "data/pg_hba.conf"
        before = file.read_text()
        file.write_text(text)
        try:
            self.configure()
            yield
        finally:
            file.write_text(before)
            self.configure()


@pytest.fixture
def certificates(outbox):
    (certificates := Certificates(outbox)).with_extensions("ca", "ca")
    yield certificates
    certificates.configure("RESET ALL")


def test_certificates_are_judged_as_by_libpq(outbox, certificates):
    make, sign = certificates.with_extensions, certificates.from_request
    make("stranger", "ca")
    make("named", "db", f"{LEAF}DNS:localhost", "ca")
    make("instance", "localhost", f"{LEAF}DNS:instance.test", "ca")
    make("client", "localhost", f"{LEAF}DNS:localhost -addext extendedKeyUsage=clientAuth", "ca")
    make("self", "localhost", "-newkey rsa:2048 -nodes")
    make("authority", "localhost", issuer="ca")
    make("limited", "limited", "-addext nameConstraints=critical,permitted;DNS:other.test", "ca")
    sign("middle", "middle", "ca", "-extfile ca.ext")
    sign("expired", "localhost", "ca", "-days -1")
    sign("other", "other", "ca")
    for issuer in ("ca", "middle", "stranger", "named", "other"):
        sign(f"by-{issuer}", "localhost", issuer)
    make("by-limited", "db", "-addext subjectAltName=DNS:localhost", "limited")

    # The chain that the server shows, the file that the client trusts, and the verdicts of verify-ca and verify-full
    for chain, trusted, *verdicts in [
        ("named", "ca", True, True),
        ("named", "stranger", False, False),
        ("instance", "ca", True, False),
        ("client", "ca", False, False),
        ("self", "self", True, True),
        ("self", "ca", False, False),
        ("stranger", "stranger", True, False),
        ("authority", "ca", True, True),
        ("expired", "ca", False, False),
        ("other", "ca", True, False),
        ("by-ca", "ca", True, True),
        ("by-middle middle", "ca", True, True),
        ("by-stranger stranger", "ca", False, False),
        ("by-named named", "ca", False, False),
        ("by-other other", "ca", False, False),
        ("by-named named", "named", False, False),
        ("by-other other", "other", False, False),
        ("by-limited limited", "ca", False, False),
    ]:
        certificates.serve(*chain.split(), ssl_max_protocol_version="TLSv1.2" if len(chain) % 2 else "TLSv1.3")
        file = outbox.directory / f"{trusted}.pem"
        for mode, verdict in zip(["verify-ca", "verify-full"], verdicts, strict=True):
            url = f"{outbox.url.replace('127.0.0.1', 'localhost')}?channel_binding=require&sslmode={mode}"
            assert is_accepted_by_libpq(f"{url}&sslrootcert={file}") == verdict, (chain, mode)
            for done in (status(outbox, url, "--postgres-ca", file), status(outbox, f"{url}&sslrootcert={file}")):
                assert done.returncode == (0 if verdict else 1), (chain, mode, done.stderr)
                assert verdict or "certificate" in done.stderr


def test_tls_is_verified_unless_the_url_says_otherwise(outbox, node, certificates):
    ca = ("--postgres-ca", outbox.directory / "ca.pem")
    assert "server does not support TLS" in status(outbox, outbox.url, *ca).stderr

    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.serve("db")
    misnamed = f"{outbox.url.replace('127.0.0.1', 'other.invalid')}?hostaddr=127.0.0.1"
    for failed, advice in [
        (status(outbox, f"{outbox.url}?sslmode=require"), "--postgres-ca"),
        (status(outbox, f"{outbox.url}?sslrootcert=system"), "--postgres-ca"),
        (status(outbox, misnamed, *ca), "sslmode=verify-ca"),
    ]:
        assert (failed.returncode, "certificate" in failed.stderr, advice in failed.stderr) == (1, True, True)
    assert status(outbox, misnamed, "--postgres-ca", outbox.directory / "db.pem").returncode == 0
    system = {"MORTARMQ_OUTBOX_URL": f"{outbox.url}?sslrootcert=system", "SSL_CERT_FILE": ca[1]}
    assert outbox.cli("status", **system).returncode == 0

    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 2, "repeat('x', 500000)")
    outbox.relay([node], *ca, MORTARMQ_OUTBOX_URL=f"{outbox.url}?sslmode=verify-full&channel_binding=require")
    outbox.wait_until_empty()
    assert node.balance("jobs")["produced"] == 2


def test_server_may_demand_tls_and_a_client_certificate(outbox, certificates):
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.from_request("user", "postgres", "ca")
    certificates.serve("db")
    with certificates.rule("hostssl all all all scram-sha-256"):
        assert [status(outbox, outbox.url + query).returncode for query in ("", "?sslmode=allow")] == [0, 0]

    url = f"{outbox.url}?sslmode=verify-full&sslrootcert={outbox.directory}/ca.pem"
    with certificates.rule("hostssl all all all cert"):
        assert status(outbox, url).returncode == 1
        url += f"&sslcert={outbox.directory}/user.pem&sslkey={outbox.directory}/user.key"
        assert (is_accepted_by_libpq(url), status(outbox, url).returncode) == (True, 0)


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
        assert status(outbox, url).stdout.startswith("absent\t1\t")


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
        until(lambda: status(outbox, standby.url()).returncode == 0)
        db.execute("SELECT pg_wal_replay_pause()")
        outbox.fill("jobs", 3)
        until(lambda: "standby" in status(outbox, standby.url()).stderr)

        url = with_hosts(standby.port, outbox.server.port)
        assert status(outbox, url).stdout.startswith("jobs\t3\t")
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
