"""The example of docs/guides/web-app.md, with its worker as a process."""

import runpy
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from harness import until
from mortarmq import Client
from mortarmq.testing import Broker

EXAMPLE = Path(__file__).parents[2] / "examples/web-app"
WORKER = [sys.executable, "-m", "mortarmq", "worker", "tasks:queue"]


@pytest.fixture
def web(monkeypatch, tmp_path):
    monkeypatch.chdir(EXAMPLE)
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.delenv("MORTARMQ_TOKEN", raising=False)
    monkeypatch.setenv("DATABASE", str(tmp_path / "words.db"))

    with Broker() as broker:
        monkeypatch.setenv("MORTARMQ_URL", broker.url)
        module = runpy.run_path(str(EXAMPLE / "app.py"))
        # The module holds the address of this broker.
        del sys.modules["tasks"]
        with closing(module["queue"]), subprocess.Popen(WORKER) as worker:
            yield module["app"].test_client()
            worker.terminate()


def submit(web, headers=None, **body):
    response = web.post("/jobs", json=body, headers=headers)
    assert response.status_code == 202, response.text
    return response.json["url"]


def test_own_tests_pass():
    command = [sys.executable, "-m", "pytest", "-p", "mortarmq.pytest_plugin", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=EXAMPLE, stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stdout


def test_submit_status_cancel(web):
    done = submit(web, {"Idempotency-Key": "a"}, text="to be or not to be")
    assert submit(web, {"Idempotency-Key": "a"}, text="to be or not to be") == done
    assert web.post("/jobs", json={"text": "other"}, headers={"Idempotency-Key": "a"}).status_code == 409
    until(lambda: web.get(done).json["state"] == "done")
    assert web.get(done).json == {"state": "done", "attempts": 1, "words": 6}
    assert web.delete(done).status_code == 409

    later = submit(web, text="later", delay=3600)
    assert web.get(later).json["state"] == "delayed"
    assert web.delete(later).json == {"state": "canceled"}

    failed = submit(web, text=" ")
    until(lambda: web.get(failed).json["state"] == "dead")
    assert web.get(failed).json == {"state": "dead", "attempts": 1, "words": None}
    until(lambda: web.get("/totals").json["failed"])
    assert web.get("/totals").json == {"done": 1, "failed": 1, "words": 6}


def test_bad_requests(web):
    for body in [[], {"text": 1}, {"text": "\ud800"}, {"text": "a", "delay": "1h"}, {"text": "a", "dealy": 1}]:
        assert web.post("/jobs", json=body).status_code == 400, body
    assert web.get("/jobs/1").status_code == 400

    with Broker() as other, Client(other.url) as client:
        client.create_topic("words.count_words")
        foreign = client.publish("words.count_words", {"text": "a"})
    submit(web, text="a")
    assert web.get(f"/jobs/{foreign.id}").status_code == 404


def test_jobs_of_other_topics_are_hidden(web):
    with Client() as client:
        client.create_topic("payroll")
        job = client.publish("payroll", {})
        assert [send(f"/jobs/{job.id}").status_code for send in (web.get, web.delete)] == [404, 404]
        assert client.job(job)["state_name"] == "pending"
