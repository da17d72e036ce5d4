"""Addresses, credentials and TLS, and the errors when they are wrong."""

import json
import os
import pickle
import socket
import subprocess
import tomllib

import pytest

from harness.nodes import token, token_entry
from mortarmq import AuthenticationError, Client, ForbiddenError, NotFoundError, UnreachableError
from mortarmq.testing import Broker


@pytest.fixture(scope="module")
def secured():
    tokens = [token_entry("reader", consume=["*"])]
    with Broker(tokens=tokens, admin_password="pässword:of-admin") as broker:
        with Client(broker.url, auth=("admin", "pässword:of-admin")) as client:
            client.create_topic("jobs")
        yield broker


def test_an_unreachable_broker_is_a_typed_error_with_a_remedy(connect, start):
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{down.getsockname()[1]}"
        client = connect(url, timeout=0.2)
        for call in [lambda: client.publish("jobs", 1), client.list_topics, start("jobs", print, client=client).result]:
            with pytest.raises(UnreachableError, match=f"cannot connect to {url}.*Check that the broker") as caught:
                call()
            assert (caught.value.outcome, caught.value.status) == ("refused", None)


def test_a_wrong_token_is_a_typed_error_with_a_remedy(connect, start, secured):
    client = connect(secured.url, token="not-the-secret")
    for call in [lambda: client.publish("jobs", 1), start("jobs", print, client=client).result]:
        with pytest.raises(AuthenticationError, match="set MORTARMQ_TOKEN") as caught:
            call()
        assert (caught.value.outcome, caught.value.status) == ("refused", 401)
        assert "not-the-secret" not in str(caught.value)


def test_the_environment_configures_a_client_and_a_missing_grant_is_named(connect, secured, monkeypatch, stub):
    monkeypatch.setenv("MORTARMQ_URL", f" {secured.url}/ ,")
    monkeypatch.setenv("MORTARMQ_TOKEN", token("reader") + "\n")
    monkeypatch.setenv("http_proxy", stub.url)
    assert connect().peek("jobs") == []
    with pytest.raises(ForbiddenError, match="produce") as caught:
        connect().publish("jobs", 1)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), copy.code, str(copy)) == (ForbiddenError, "FORBIDDEN", str(caught.value))


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_tls_needs_the_brokers_ca(connect, tmp_path, host):
    subprocess.run([os.environ["MORTARMQ_BINARY"], "init"], cwd=tmp_path, check=True, capture_output=True)
    config = tomllib.loads((tmp_path / "mortarmq.toml").read_text())
    with Broker(**{name: str(tmp_path / config[name]) for name in ("tls_cert", "tls_key")}) as broker:
        url = f"https://{host}:{broker.url.rpartition(':')[2]}"
        assert connect(url, tls_ca=tmp_path / "mortarmq-ca.pem").list_topics() == []
        # The timeout shows that it does not retry.
        with pytest.raises(UnreachableError, match="certificate.*tls_ca"):
            connect(url, timeout=3600).publish("jobs", 1)


def test_a_server_that_is_no_broker_is_named_as_such(connect, stub):
    stub.responses = [(404, {}, "\x1b[2JNot here")]
    with pytest.raises(NotFoundError, match=r"not as a broker does: '\\x1b.*HTTP listener"):
        connect(stub.url).publish("jobs", 1)


def test_an_error_from_stale_state_is_retried(connect, stub):
    stale = {"error": "topic not found", "code": "UNKNOWN_TOPIC", "outcome": "refused", "stale": True}
    stub.responses = [(404, {}, json.dumps(stale)), (200, {}, '{"name":"jobs"}')]
    assert connect(stub.url).get_topic("jobs") == {"name": "jobs"}


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"urls": "127.0.0.1:7191"}, "not the URL of a node"),
        ({"urls": "http://127.0.0.1:99999"}, "not the URL of a node"),
        ({"urls": "http://127.0.0.1/?a"}, "not the URL of a node"),
        ({"urls": "http://ann:secret@127.0.0.1"}, "must not contain credentials"),
        ({"urls": []}, "at least one node"),
        ({"token": "secret\nX: y"}, "not printable"),
        ({"token": "secret", "auth": ("a", "b")}, "not both"),
        ({"urls": "https://127.0.0.1,http://127.0.0.1:1", "tls_ca": "ca.pem"}, "write https://127.0.0.1:1"),
        ({"urls": "https://127.0.0.1", "tls_ca": "missing.pem"}, "cannot read the CA certificate 'missing.pem'"),
        ({"timeout": 0}, "positive"),
    ],
)
def test_a_bad_option_is_rejected_without_showing_a_secret(options, cause):
    with pytest.raises(ValueError, match=cause) as caught:
        Client(**options)
    assert "secret" not in str(caught.value)


def test_ca_of_the_environment_refuses_plain_http(monkeypatch, connect, broker):
    monkeypatch.setenv("MORTARMQ_TLS_CA", "ca.pem")
    with pytest.raises(ValueError, match="MORTARMQ_TLS_CA is set, but .* without encryption"):
        connect(broker.url)
    assert isinstance(connect(broker.url, tls_ca="").list_topics(), list)
