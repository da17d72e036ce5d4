"""The broker and the fixtures for users' own tests."""

import tempfile

import pytest

from harness.nodes import Node, running
from mortarmq import Client, UnreachableError
from mortarmq.testing import Broker


def test_the_fixtures_give_an_empty_broker_that_survives_a_restart(mortarmq_broker, mortarmq_client):
    assert mortarmq_client.list_topics() == []
    mortarmq_client.create_topic("jobs")
    mortarmq_client.publish("jobs", "kept")
    mortarmq_broker.restart()
    with Client() as client:
        assert [message.text for message in client.peek("jobs")] == ["kept"]


def test_a_broker_ignores_the_developers_variables_and_leaves_nothing_behind(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("MORTARMQ_DATA_DIR", str(tmp_path / "precious"))
    with Broker() as broker:
        pass
    assert list(tmp_path.iterdir()) == []
    with Client(broker.url, timeout=0.1) as client, pytest.raises(UnreachableError):
        client.list_topics()


@pytest.mark.parametrize("config", [{}, {"data_dir": "data"}])
def test_a_broker_ignores_a_node_in_the_working_directory(tmp_path, monkeypatch, config):
    with Broker(data_dir=str(tmp_path / "data")) as broker, Client(broker.url) as client:
        client.create_topic("precious")
    monkeypatch.chdir(tmp_path)
    with Broker(**config) as broker, Client(broker.url) as client:
        assert client.list_topics() == []


def test_a_node_of_the_harness_ignores_the_developers_data_and_password(tmp_path, monkeypatch):
    with Broker(data_dir=str(tmp_path / "data")) as broker, Client(broker.url) as client:
        client.create_topic("precious")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NARAD_ADMIN_PASSWORD", "the developer's password")
    with running(node := Node(tmp_path / "node")), Client(node.url) as client:
        assert client.list_topics() == []


def test_a_broker_that_cannot_start_says_why():
    with pytest.raises(FileNotFoundError, match="set MORTARMQ_BINARY"):
        Broker("no-such-binary")
    with pytest.raises(RuntimeError, match="unknown key"), Broker(no_such_key=1):
        pass
