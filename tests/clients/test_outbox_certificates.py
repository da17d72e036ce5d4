"""The certificates, keys and methods of authentication that the relay accepts. libpq is the reference."""

import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from textwrap import indent

import pytest

from harness import until
from libpq import assert_verdict, is_accepted_by_libpq

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
LEAF = "-addext basicConstraints=CA:FALSE -addext subjectAltName="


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

    def revoke(self, issuer, *names, options="-crldays 1", scope=""):
        """Returns the text of a CA's revocation list."""
        (self.directory / "index").write_text("")
        (self.directory / "ca.cnf").write_text(f"[ca]\ndatabase=index\ndefault_md=sha256\n[list]\n{scope}")
        command = f"ca -config ca.cnf -name ca -cert {issuer}.pem -keyfile {issuer}.key"
        for name in names:
            self.openssl(f"{command} -revoke {name}.pem")
        self.openssl(f"{command} -gencrl -crlexts list -out list {options}")
        return (self.directory / "list").read_text()

    def url(self, query, trusted="ca"):
        return f"{self.outbox.url}?sslrootcert={self.directory}/{trusted}.pem&{query}"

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
            for done in (outbox.status(url, "--postgres-ca", file), outbox.status(f"{url}&sslrootcert={file}")):
                assert done.returncode == (0 if verdict else 1), (chain, mode, done.stderr)
                assert verdict or "certificate" in done.stderr


def test_tls_is_verified_unless_the_url_says_otherwise(outbox, node, certificates):
    ca = ("--postgres-ca", outbox.directory / "ca.pem")
    assert "server does not support TLS" in outbox.status(outbox.url, *ca).stderr

    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.serve("db")
    misnamed = f"{outbox.url.replace('127.0.0.1', 'other.invalid')}?hostaddr=127.0.0.1"
    for failed, advice in [
        (outbox.status(f"{outbox.url}?sslmode=require"), "--postgres-ca"),
        (outbox.status(f"{outbox.url}?sslrootcert=system"), "--postgres-ca"),
        (outbox.status(misnamed, *ca), "sslmode=verify-ca"),
        (outbox.status(misnamed, SSL_CERT_FILE=ca[1]), 'does not name the host "other.invalid"'),
    ]:
        assert (failed.returncode, "certificate" in failed.stderr, advice in failed.stderr) == (1, True, True)
    assert outbox.status(misnamed, "--postgres-ca", outbox.directory / "db.pem").returncode == 0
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
        assert [outbox.status(outbox.url + query).returncode for query in ("", "?sslmode=allow")] == [0, 0]

    url = f"{outbox.url}?sslmode=verify-full&sslrootcert={outbox.directory}/ca.pem"
    with certificates.rule("hostssl all all all cert"):
        assert outbox.status(url).returncode == 1
        url += f"&sslcert={outbox.directory}/user.pem&sslkey={outbox.directory}/user.key"
        assert (is_accepted_by_libpq(url), outbox.status(url).returncode) == (True, 0)


@pytest.mark.parametrize(("method", "name"), [("trust", "none"), ("password", "password"), ("md5", "scram-sha-256")])
def test_required_method_is_enforced(outbox, certificates, method, name):
    certificates.serve("ca")
    with certificates.rule(f"host all all all {method}\nlocal all all {method}"):
        for url in (f"{outbox.url}?", f"{outbox.server.socket_url()}&", certificates.url("sslmode=require&")):
            for allowed in (name, f"md5,gss,{name}", "!md5,!gss"):
                assert_verdict(outbox, f"{url}require_auth={allowed}")
            for allowed in ("md5", f"!{name}", f"{name},!md5", f"{name},unknown"):
                assert_verdict(outbox, f"{url}require_auth={allowed}", "require_auth")


@pytest.mark.parametrize("issuer", ["db", "ca"])
def test_advice_for_an_untrusted_certificate_works(outbox, certificates, issuer):
    certificates.with_extensions("db", "instance.test")
    if issuer == "ca":
        certificates.from_request("db", "instance.test", "ca")
    certificates.serve("db")

    url = f"{outbox.url}?sslmode=require"
    done = outbox.status(url)
    assert (is_accepted_by_libpq(url), done.returncode) == (True, 1)
    for text in ("self-signed" if issuer == "db" else 'the CA "CN=ca"', "ssl_cert_file", "add sslrootcert=FILE"):
        assert text in done.stderr
    for file in (outbox.directory / f"{issuer}.pem", outbox.db.execute("SHOW ssl_cert_file").fetchone()[0]):
        assert outbox.status(f"{url}&sslrootcert={file}").returncode == 0
        assert outbox.status(url, "--postgres-ca", file).returncode == 0 or issuer == "ca"

    flag = ("--postgres-ca", outbox.directory / f"{issuer}.pem")
    assert ("set sslmode=verify-ca" in outbox.status(url, *flag).stderr) == (issuer == "ca")
    assert outbox.status(f"{outbox.url}?sslmode=verify-ca", *flag).returncode == 0


@pytest.mark.parametrize(
    ("key", "digest"),
    [
        ("ec -pkeyopt ec_paramgen_curve:P-256", "-sha512"),
        ("ec -pkeyopt ec_paramgen_curve:P-384", "-sha512"),
        ("ec -pkeyopt ec_paramgen_curve:P-521", "-sha512"),
        ("ec -pkeyopt ec_paramgen_curve:P-521", "-sha256"),
        ("rsa:2048", "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest"),
    ],
)
def test_further_signatures_are_verified(outbox, certificates, key, digest):
    for name in ("ca", "stranger"):
        certificates.with_extensions(name, "ca", f"-newkey {key} -nodes")
    certificates.with_extensions("db", "db", f"-newkey {key} -nodes {digest} {LEAF}IP:127.0.0.1", "ca")
    certificates.serve("db")
    assert_verdict(outbox, certificates.url("sslmode=verify-full&channel_binding=require"))
    assert outbox.status(certificates.url("sslmode=verify-full", "stranger")).returncode == 1
    assert_verdict(outbox, f"{outbox.url}?sslrootcert=system", SSL_CERT_FILE=outbox.directory / "ca.pem")


def test_policies_of_a_ca_are_no_obstacle(outbox, certificates):
    policies = "-addext policyConstraints=critical,inhibitPolicyMapping:0 -addext inhibitAnyPolicy=critical,0"
    certificates.with_extensions("middle", "middle", policies, "ca")
    certificates.from_request("db", "db", "middle")
    certificates.serve("db", "middle")
    assert_verdict(outbox, certificates.url("sslmode=verify-ca"))


def test_ca_may_use_ed448(outbox, certificates):
    for name in ("ca", "stranger"):
        certificates.with_extensions(name, "ca", "-newkey ed448 -nodes")
    certificates.from_request("db", "db", "ca")
    certificates.serve("db")
    url = "sslmode=verify-ca&channel_binding=disable"
    assert_verdict(outbox, certificates.url(url))
    assert_verdict(outbox, certificates.url(url, "stranger"), "is not trusted")


def test_weak_ca_is_refused_unless_the_certificate_is_pinned(outbox, certificates):
    certificates.with_extensions("weak", "weak", "-newkey rsa:1024 -nodes")
    certificates.from_request("db", "db", "weak")
    certificates.serve("db")
    assert "too weak" in outbox.status(certificates.url("sslmode=verify-ca", "weak")).stderr
    assert outbox.status(certificates.url("sslmode=verify-ca", "db")).returncode == 0


def test_signature_with_sha1_is_refused(outbox, certificates):
    """A current PostgreSQL does not load such a certificate, so a plain TLS server shows it."""
    certificates.from_request("db", "db", "ca", "-sha1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(outbox.directory / "db.pem", outbox.directory / "db.key")

    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), True) as server, ThreadPoolExecutor() as pool:
        server.settimeout(60)
        pool.submit(server.accept)
        url = certificates.url(f"sslnegotiation=direct&sslmode=verify-ca&port={server.getsockname()[1]}")
        assert "digest algorithm too weak" in outbox.status(url).stderr


@pytest.mark.parametrize(
    ("subject", "alternatives", "named", "others"),
    [
        ("db.shop.test", "", ["DB.shop.test"], ["shop.test", "127.0.0.1"]),
        ("127.0.0.1", "", ["127.0.0.1"], ["127.0.0.2"]),
        ("127.0.0.1", "DNS:db_1", ["127.0.0.1", "db_1"], ["db"]),
        ("127.0.0.1", "IP:127.0.0.2,IP:::1", ["127.0.0.2", "::1"], ["127.0.0.1"]),
        ("db.shop.test", "IP:127.0.0.1", ["db.shop.test", "127.0.0.1"], ["other.test"]),
        ("db", "DNS:127.0.0.1", ["127.0.0.1"], ["db"]),
        ("db", "DNS:*.shop.test,DNS:d*.other.test", ["a.shop.test"], ["shop.test", "a.b.shop.test", "db.other.test"]),
    ],
)
def test_names_are_matched_as_by_libpq(outbox, certificates, subject, alternatives, named, others):
    certificates.with_extensions("db", subject, f"{LEAF}{alternatives}" if alternatives else "", "ca")
    certificates.serve("db")
    for host in named + others:
        url = certificates.url(f"sslmode=verify-full&host={host}&hostaddr=127.0.0.1")
        assert_verdict(outbox, url, None if host in named else "does not name the host")


@pytest.mark.parametrize(
    ("of_root", "of_server", "refusal"),
    [
        ("basicConstraints=critical,CA:TRUE,pathlen:0", "keyUsage=digitalSignature", "path length"),
        ("extendedKeyUsage=clientAuth", "keyUsage=digitalSignature", "purpose"),
        ("keyUsage=cRLSign", "keyUsage=digitalSignature", '"CN=root"'),
        ("keyUsage=keyCertSign", "keyUsage=cRLSign", "purpose"),
        ("keyUsage=keyCertSign", "1.2.3.4=critical,ASN1:NULL", "critical extension"),
        ("keyUsage=keyCertSign", "keyUsage=digitalSignature", None),
    ],
)
def test_extensions_restrict_a_chain(outbox, certificates, of_root, of_server, refusal):
    certificates.with_extensions("root", "root", f"-addext {of_root}")
    certificates.from_request("middle", "middle", "root", "-extfile ca.ext")
    certificates.with_extensions("db", "db", f"{LEAF}DNS:db -addext {of_server}", "middle")
    certificates.serve("db", "middle")
    assert_verdict(outbox, certificates.url("sslmode=verify-ca", "root"), refusal)


def test_system_cas_may_be_in_a_directory(outbox, certificates):
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.serve("db")
    (directory := outbox.directory / "system").mkdir()
    (directory / "ca.pem").hardlink_to(outbox.directory / "ca.pem")
    certificates.openssl("rehash system")
    assert_verdict(outbox, f"{outbox.url}?sslrootcert=system", SSL_CERT_DIR=directory)


@pytest.mark.parametrize(
    ("constraint", "allowed", "forbidden"),
    [
        ("permitted;DNS:shop.test", ["db.SHOP.test", "shop.test", "db"], ["db.other.test", "myshop.test"]),
        ("permitted;DNS:.shop.test,excluded;DNS:a.shop.test", ["b.shop.test"], ["shop.test", "b.a.shop.test"]),
        ("permitted;IP:127.0.0.0/255.0.0.0", ["IP:127.0.0.1", "db.test"], ["IP:192.0.2.1", "IP:::1"]),
        ("permitted;dirName:subject", ["DB/O=shop"], ["other"]),
    ],
)
def test_name_constraints_bind_old_certificates(outbox, certificates, constraint, allowed, forbidden):
    extensions = f"basicConstraints=critical,CA:TRUE\nnameConstraints=critical,{constraint}\n[subject]\nCN=db"
    (outbox.directory / "limits").write_text(extensions)
    certificates.from_request("limited", "limited", "ca", "-extfile limits")
    for name in allowed + forbidden:
        if name.startswith("IP:"):
            certificates.with_extensions("db", "db", f"-addext subjectAltName={name}", "limited")
        else:
            certificates.from_request("db", name, "limited")
        certificates.serve("db", "limited")
        assert_verdict(outbox, certificates.url("sslmode=verify-ca"), None if name in allowed else "name constraints")


def test_revocation_lists_are_checked(outbox, certificates):
    directory, revoke = outbox.directory, certificates.revoke
    certificates.from_request("middle", "middle", "ca", "-extfile ca.ext")
    certificates.from_request("other", "other", "middle")
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "middle")
    certificates.with_extensions("stranger", "middle")
    certificates.serve("db", "middle")
    (directory / "both.pem").write_text((directory / "middle.pem").read_text() + (directory / "ca.pem").read_text())
    (directory / "lists").mkdir()

    stale = "-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z"
    scope = "issuingDistributionPoint=critical,@scope\n[scope]\n"
    missing = 'list of the CA "CN=middle"'
    for of_root, of_middle, refusal in [
        (revoke("ca"), revoke("middle", "other"), None),
        (revoke("ca"), revoke("middle", "other", "db"), '"CN=db" is revoked'),
        (revoke("ca", "middle"), revoke("middle"), '"CN=middle" is revoked'),
        (revoke("ca"), revoke("stranger"), missing),
        (revoke("ca"), revoke("middle", options=stale), missing),
        (revoke("ca"), revoke("middle", scope=f"{scope}onlyuser=TRUE"), None),
        (revoke("ca"), revoke("middle", scope=f"{scope}onlyCA=TRUE"), missing),
        (revoke("ca"), revoke("middle", scope=f"{scope}fullname=URI:file:part"), missing),
        (revoke("middle"), revoke("middle", "other"), 'list of the CA "CN=ca"'),
    ]:
        (directory / "all.crl").write_text(of_root + of_middle)
        (directory / "lists/root.crl").write_text(of_root)
        (directory / "lists/middle.crl").write_text(of_middle)
        certificates.openssl("rehash lists")
        assert_verdict(outbox, certificates.url(f"sslmode=verify-full&sslcrl={directory}/all.crl"), refusal)
        assert_verdict(outbox, certificates.url(f"sslmode=require&sslcrldir={directory}/lists", "both"), refusal)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_no_list_of_a_joined_file_is_skipped(outbox, certificates, encoding):
    certificates.from_request("db", "db", "ca")
    certificates.serve("db")
    older = certificates.revoke("ca", options="-crldays 1 -crl_lastupdate 20200101000000Z")
    newer = certificates.revoke("ca", "db")
    url = certificates.url(f"sslcrl={outbox.directory}/ca.crl")
    for text in (older.strip() + newer, older + indent(newer, "  "), f"{older}\ufeff{newer}"):
        (outbox.directory / "ca.crl").write_text(text, encoding)
        assert "is revoked" in outbox.status(url).stderr

    for text in ("", older + newer[:100]):
        (outbox.directory / "ca.crl").write_text(text, encoding)
        done = outbox.status(url)
        assert (done.returncode, "no list in PEM format, or a malformed one" in done.stderr) == (2, True)


def test_running_relay_reads_a_new_revocation_list(outbox, node, certificates):
    certificates.from_request("db", "db", "ca")
    certificates.serve("db")
    (file := outbox.directory / "ca.crl").write_text(certificates.revoke("ca"))
    relay = outbox.relay([node], MORTARMQ_OUTBOX_URL=certificates.url(f"sslcrl={file}"))
    until(lambda: "relaying" in relay.log.read_text() or relay.poll())
    assert relay.poll() is None

    file.write_text(certificates.revoke("ca", "db"), "utf-8-sig")
    outbox.end_sessions()
    until(lambda: "is revoked" in relay.log.read_text())


@pytest.mark.parametrize(
    ("conversion", "password"),
    [
        ("pkcs8 -topk8 -passout pass:a&b", "a%26b"),
        ("pkcs8 -topk8 -passout pass:a -v2 des3", "a"),
        ("pkcs8 -topk8 -passout pass:a -v2 aes128 -v2prf hmacWithSHA1", "a"),
        ("pkcs8 -topk8 -passout pass:a -v1 PBE-SHA1-3DES", "a"),
        ("ec -aes256 -passout pass:a", "a"),
        ("pkey -outform DER", ""),
    ],
)
def test_client_key_may_be_encrypted(outbox, certificates, conversion, password):
    certificates.from_request("user", "postgres", "ca")
    certificates.openssl(f"{conversion} -in user.key -out converted")
    certificates.serve("ca")
    url = certificates.url(f"sslcert={outbox.directory}/user.pem&sslkey={outbox.directory}/converted")
    with certificates.rule("hostssl all all all cert"):
        assert_verdict(outbox, f"{url}&sslpassword={password}&sslcertmode=require")
        if password:
            assert_verdict(outbox, f"{url}&sslpassword=wrong", "sslpassword is missing or wrong")


def test_encrypted_client_key_may_be_der(outbox, certificates):
    certificates.from_request("user", "postgres", "ca")
    certificates.openssl("pkcs8 -topk8 -passout pass:a -outform DER -in user.key -out converted")
    certificates.serve("ca")
    url = certificates.url(f"sslcert={outbox.directory}/user.pem&sslkey={outbox.directory}/converted")
    assert outbox.status(f"{url}&sslpassword=a&sslcertmode=require").returncode == 0
    assert "sslpassword is missing or wrong" in outbox.status(url).stderr


def test_client_certificate_may_be_required(outbox, certificates):
    certificates.from_request("user", "postgres", "ca")
    certificates.serve("ca")
    url = f"{outbox.url}?sslcertmode=require"
    assert_verdict(outbox, url, "client certificate")
    url += f"&sslcert={outbox.directory}/user.pem&sslkey={outbox.directory}/user.key"
    assert_verdict(outbox, url)
    certificates.configure("RESET ssl_ca_file")
    assert_verdict(outbox, url, "has not asked for a client certificate")


def test_files_in_the_home_directory_are_used(outbox, certificates):
    (home := outbox.directory / ".postgresql").mkdir()
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.from_request("user", "postgres", "ca")
    certificates.serve("db")
    for name, default in [("ca.pem", "root.crt"), ("user.pem", "postgresql.crt"), ("user.key", "postgresql.key")]:
        (home / default).hardlink_to(outbox.directory / name)

    url = f"{outbox.url}?sslmode=verify-full"
    with certificates.rule("hostssl all all all cert"):
        assert_verdict(outbox, url)
    (home / "root.crl").write_text(certificates.revoke("ca", "db"))
    assert_verdict(outbox, url, "is revoked")
    assert "is revoked" in outbox.status(url, SSL_CERT_FILE=outbox.directory / "ca.pem").stderr

    certificates.with_extensions("stranger", "stranger")
    (outbox.directory / "stranger.pem").rename(home / "root.crt")
    assert "is revoked" in outbox.status(url, SSL_CERT_FILE=outbox.directory / "ca.pem").stderr
    (home / "root.crl").unlink()
    assert outbox.status(url, SSL_CERT_FILE=outbox.directory / "ca.pem").returncode == 0


@pytest.mark.parametrize("case", ["empty roots", "other roots with a list", "missing key", "other issuer"])
def test_files_for_another_server_stop_no_url_that_names_none(outbox, certificates, case):
    (home := outbox.directory / ".postgresql").mkdir()
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.with_extensions("stranger", "stranger")
    certificates.from_request("user", "postgres", "stranger")
    certificates.serve("db")

    text = {name: (outbox.directory / name).read_text() for name in ("stranger.pem", "user.pem", "user.key")}
    revoked = certificates.revoke("stranger")
    files, unusable = {
        "empty roots": ({"root.crt": ""}, "root.crt"),
        "other roots with a list": ({"root.crt": text["stranger.pem"], "root.crl": revoked}, ""),
        "missing key": ({"postgresql.crt": text["user.pem"]}, "postgresql.crt"),
        "other issuer": ({"postgresql.crt": text["user.pem"], "postgresql.key": text["user.key"]}, ""),
    }[case]
    for name, content in files.items():
        (home / name).write_text(content)

    assert outbox.status(outbox.url).returncode == 0
    done = outbox.status(f"{outbox.url}?sslmode=verify-full", SSL_CERT_FILE=outbox.directory / "ca.pem")
    assert done.returncode == 0, done.stderr
    assert ("has no effect" in done.stderr, unusable in done.stderr) == (bool(unusable), True), done.stderr


def test_expired_list_at_home_still_revokes_a_certificate_of_the_system(outbox, certificates):
    (home := outbox.directory / ".postgresql").mkdir()
    certificates.with_extensions("db", "db", f"{LEAF}IP:127.0.0.1", "ca")
    certificates.serve("db")
    (home / "root.crt").hardlink_to(outbox.directory / "ca.pem")

    stale = "-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z"
    for revoked in ([], ["db"]):
        (home / "root.crl").write_text(certificates.revoke("ca", *revoked, options=stale))
        done = outbox.status(f"{outbox.url}?sslmode=verify-full", SSL_CERT_FILE=outbox.directory / "ca.pem")
        assert (done.returncode != 0, "is revoked" in done.stderr) == (bool(revoked), bool(revoked)), done.stderr


def test_delta_list_is_refused(outbox, certificates):
    certificates.from_request("db", "db", "ca")
    certificates.serve("db")
    delta = certificates.revoke("ca", "db", scope="2.5.29.27=critical,ASN1:INTEGER:1")
    (outbox.directory / "ca.crl").write_text(certificates.revoke("ca") + delta)

    done = outbox.status(certificates.url(f"sslcrl={outbox.directory}/ca.crl"))
    assert (done.returncode, "delta list" in done.stderr) == (2, True), done.stderr
