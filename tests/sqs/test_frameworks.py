"""Celery and sqs-consumer on one node, and the examples of the guide."""

import json
import re
import sys
import time
from pathlib import Path

from harness import until
from support.clients import client, run, run_javascript
from support.queues import Queue, fresh_name
from support.workers import lines, produce, worker

HERE = Path(__file__).parent


def test_celery_runs_a_countdown_and_a_retry(node, tmp_path):
    name, done = fresh_name(), tmp_path / "done"
    with worker(node.endpoint, name, tmp_path):
        produce(node.endpoint, name, "record.delay('ready')")
        until(lambda: lines(done))
        started = time.time()
        produce(node.endpoint, name, "clock.apply_async(countdown=2); flaky.delay()")
        until(lambda: node.balance(name) == {"produced": 4, "delivered": 4})
    results = dict(line.split() for line in lines(done)[1:])
    assert float(results["clock"]) >= started + 2
    assert results["retries"] == "1"


def test_sqs_consumer_deletes_retries_and_extends(node):
    result = json.loads(run_javascript(node.endpoint, (HERE / "consumer.js").read_text()))
    assert result["errors"] == []
    assert result["receives"] == {f"é {n}": 1 for n in range(10)} | {"fails once": 2, "slow": 1}
    assert result["missingQueue"] == "QueueDoesNotExist"
    assert node.balance("javascript") == {"produced": 12, "delivered": 12}


def example(node, language, containing):
    """The code block of the guide that has this text, with the node's address in place of the customary one."""
    guide = (HERE / "../../docs/guides/sqs.md").read_text()
    (block,) = (block for block in re.findall(f"```{language}\n(.*?)```", guide, re.DOTALL) if containing in block)
    assert re.findall(r"://(?:[^/@]*@)?([\w.:-]+)", block) == ["127.0.0.1:9324"]
    return block.replace("127.0.0.1:9324", node.address("sqs"))


def test_the_boto3_example(node, tmp_path):
    assert run(node.endpoint, sys.executable, "-c", example(node, "python", "boto3"), cwd=tmp_path) == "resize 17\n"
    assert node.balance("jobs") == {"produced": 1, "delivered": 1}


def test_the_javascript_example(node):
    assert run_javascript(node.endpoint, example(node, "js", "sqs-consumer")) == "welcome anna\n"
    assert node.balance("emails") == {"produced": 1, "delivered": 1}


def test_the_celery_example(node, tmp_path, capfd):
    (tmp_path / "tasks.py").write_text(example(node, "python", "Celery"))
    run(node.endpoint, sys.executable, "-c", "import tasks; tasks.add.delay(2, 3)", cwd=tmp_path)
    with worker(node.endpoint, "celery", tmp_path, app="tasks"):
        Queue(client(node.endpoint), "celery").await_counts(0, 0, 0)
    assert "2 + 3 = 5" in capfd.readouterr().err
