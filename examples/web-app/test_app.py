"""Run these tests with `pytest`. Each gets an empty broker and database, and `drain` takes the place of the worker."""

from pathlib import Path

import pytest
from flask.testing import FlaskClient

from app import app
from mortarmq.tasks import Reject
from mortarmq.testing import Broker
from tasks import count_words, queue


@pytest.fixture
def web(mortarmq_broker: Broker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> FlaskClient:
    monkeypatch.setenv("DATABASE", str(tmp_path / "words.db"))
    return app.test_client()


def test_request_enqueues_a_job(web: FlaskClient) -> None:
    web.post("/jobs", json={"text": "to be", "delay": 3600})

    assert count_words.enqueued() == [{"text": "to be"}]


def test_job_stores_its_count(web: FlaskClient) -> None:
    url = web.post("/jobs", json={"text": "to be or not to be"}).get_json()["url"]
    queue.drain()

    assert web.get(url).get_json()["words"] == 6
    assert web.get("/totals").get_json() == {"done": 1, "failed": 0, "words": 6}


def test_job_that_dies_twice_counts_once(web: FlaskClient) -> None:
    job = count_words.enqueue(" ")
    with pytest.raises(Reject, match="empty"):
        queue.drain()
    queue.drain()  # Runs the handler of the dead job.
    assert web.get("/totals").get_json() == {"done": 0, "failed": 1, "words": 0}

    job.retry()
    with pytest.raises(Reject, match="empty"):
        queue.drain()
    queue.drain()
    assert web.get("/totals").get_json() == {"done": 0, "failed": 1, "words": 0}
