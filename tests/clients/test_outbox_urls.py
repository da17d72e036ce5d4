"""The URLs that the relay accepts. libpq is the reference."""

import os
import pwd
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.postgres import PASSWORD
from libpq import assert_verdict, is_accepted_by_libpq

# Valid values for the parameters that do not take "1"
VALUES = {
    "channel_binding": "prefer",
    "gssencmode": "prefer",
    "host": "127.0.0.1",
    "hostaddr": "127.0.0.1",
    "load_balance_hosts": "random",
    "require_auth": "md5",
    "ssl_max_protocol_version": "TLSv1.3",
    "ssl_min_protocol_version": "TLSv1.3",
    "sslcertmode": "require",
    "sslmode": "allow",
    "sslnegotiation": "postgres",
    "target_session_attrs": "any",
}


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
        assert (is_accepted_by_libpq(url), outbox.status(url).returncode) == (True, 0), url

    assert outbox.status(f"{start}/postgres?host=127.0.0.1&host=/absent&port={server.port}").returncode == 0
    assert "client_encoding" in outbox.status(f"{outbox.url}?client_encoding=LATIN1").stderr


@pytest.mark.parametrize(
    "query",
    [
        "connect_timeout=%205",
        "keepalives=-1&keepalives_idle=5%20&keepalives_interval=%095&keepalives_count=%2B3&tcp_user_timeout=%20900",
        "port=%20{port}",
        "sslpassword=unused&sslkeylogfile=absent/file",
        "sslmode=disable&sslcrl=absent&sslcrldir=absent",
        "oauth_issuer=a&oauth_client_id=b&oauth_client_secret=c&oauth_scope=d",
    ],
)
def test_further_parameters_work(outbox, query):
    assert_verdict(outbox, f"{outbox.url}?{query.format(port=outbox.server.port)}")


def test_each_parameter_of_libpq_is_known(outbox):
    for option in psycopg.pq.Conninfo.parse(b""):
        name = option.keyword.decode()
        # The last parameter is unknown, so that no run connects.
        done = outbox.status(f"{outbox.url}?{name}={VALUES.get(name, '1')}&zzz=1")
        assert (done.returncode, f'"{name}"' in done.stderr) == (2, False), done.stderr


@pytest.mark.parametrize(
    ("query", "remedy"),
    [
        ("gssencmode=require", "sslmode=verify-full"),
        ("require_auth=gss,oauth", "scram-sha-256"),
        ("min_protocol_version=3.2", "remove min_protocol_version"),
        ("replication=database", "remove replication"),
        ("scram_client_key=a", "with the password"),
        ("sslcrl=absent.pem", "current PEM list"),
        ("sslcrldir={directory}", "openssl rehash"),
    ],
)
def test_parameter_that_cannot_be_honored_is_named(outbox, query, remedy):
    done = outbox.status(f"{outbox.url}?{query.format(directory=outbox.directory)}")
    assert (done.returncode, query.partition("=")[0] in done.stderr, remedy in done.stderr) == (2, True, True)


def test_service_and_variables_complete_the_url(outbox):
    port, file = outbox.server.port, outbox.directory / "services"
    shop = f"[shop]\n# a comment\n  host=127.0.0.1\nport={port}\nport=1\nuser=postgres\npassword={PASSWORD}\n"
    file.write_text(f"[other]\nuser=other\n{shop}\n[broken]\nport = {port}\n[next]\ndbname=absent\n")
    assert_verdict(outbox, "postgres://?service=shop", PGSERVICEFILE=file, PGUSER="overridden")
    assert_verdict(outbox, "postgres://", PGSERVICE="shop", PGSERVICEFILE=file)
    assert_verdict(outbox, "postgres:///absent?service=shop", '"absent" does not exist', PGSERVICEFILE=file)
    assert_verdict(outbox, "postgres://?service=shop", "TLS", PGSERVICEFILE=file, PGSSLMODE="require")
    assert_verdict(outbox, f"{outbox.url}?service=broken", "line 12", PGSERVICEFILE=file)
    assert_verdict(outbox, f"{outbox.url}?service=absent", "no service file", PGSERVICEFILE=file)
    for name in ("pg_service.conf", ".pg_service.conf"):
        file = file.rename(outbox.directory / name)
        assert_verdict(outbox, "postgres://?service=shop")
    assert_verdict(outbox, "postgres://", PGHOST="127.0.0.1", PGPORT=str(port), PGUSER="postgres", PGPASSWORD=PASSWORD)


def test_variables_complete_a_url_with_a_host(outbox):
    assert_verdict(outbox, outbox.url.removesuffix("/postgres"), '"absent" does not exist', PGDATABASE="absent")
    assert_verdict(outbox, outbox.url, "TLS", PGSSLMODE="verify-full")
    assert_verdict(outbox, outbox.url, PGDATABASE="absent", PGPORT="1")


def test_password_may_be_outside_the_url(outbox):
    url, file = outbox.url.replace(f":{PASSWORD}", ""), outbox.directory / "passwords"
    others = "#*:*:*:*:wrong\n*:1:*:*:wrong\nother:*:*:*:wrong\n*:*:other:*:wrong\n*:*:*:other:wrong\n"
    file.write_text(f"{others}127.0.0.1:{outbox.server.port}:*:postgres:\\{PASSWORD}\n*:*:*:*:wrong\n")
    file.chmod(0o600)
    assert_verdict(outbox, url, "password")
    assert_verdict(outbox, url, PGPASSWORD=PASSWORD)
    assert_verdict(outbox, url, PGPASSFILE=file)
    assert_verdict(outbox, f"{url}?passfile={file}")
    file.rename(outbox.directory / ".pgpass")
    assert_verdict(outbox, url)
    assert_verdict(outbox, url, "password", PGPASSWORD="wrong")


def test_service_and_password_files_may_have_a_byte_order_mark(outbox):
    service = f"[shop]\r\nhost=127.0.0.1\r\nport={outbox.server.port}\r\nuser=postgres\r\n"
    for encoding in ("utf-8-sig", "utf-16"):
        (outbox.directory / ".pg_service.conf").write_text(service, encoding)
        (outbox.directory / ".pgpass").write_text(f"*:*:*:*:{PASSWORD}\r\n", encoding)
        assert outbox.status("postgres://?service=shop").returncode == 0

    (outbox.directory / ".pg_service.conf").write_text(service, "utf-16-le")
    assert "UTF-16 with a byte order mark" in outbox.status("postgres://?service=shop").stderr


def test_peer_of_a_socket_is_checked(outbox):
    user = pwd.getpwuid(outbox.server.directory.stat().st_uid).pw_name
    assert_verdict(outbox, f"{outbox.server.socket_url()}&requirepeer={user}")
    assert_verdict(outbox, f"{outbox.server.socket_url()}&requirepeer=daemon", "not the user in requirepeer")


@pytest.mark.parametrize(("code", "text"), [(3, "is password, which require_auth"), (7, "GSSAPI")])
def test_refused_method_gets_no_password(outbox, code, text):
    def serve():
        with server.accept()[0] as peer:
            peer.recv(1000)
            for byte in b"R" + struct.pack("!II", 8, code):
                peer.send(bytes([byte]))
            return peer.recv(1000)

    # This socket is in the abstract namespace.
    with socket.socket(socket.AF_UNIX) as server, ThreadPoolExecutor() as pool:
        server.bind(f"\0{outbox.directory.name}{os.getpid()}/.s.PGSQL.1")
        server.listen()
        server.settimeout(20)
        answer = pool.submit(serve)
        host = f"%40{outbox.directory.name}{os.getpid()}:1"
        done = outbox.status(f"postgres://user:{PASSWORD}@{host}/shop?require_auth=scram-sha-256")
        assert (done.returncode, text in done.stderr, "pg_hba.conf" in done.stderr) == (1, True, True)
        assert answer.result() == b""
