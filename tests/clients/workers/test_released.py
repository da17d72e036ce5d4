"""The current workers finish the jobs that the workers of a release have left, and repeat none of their saved steps.

`0.5.0.sh`, beside the archive, has the script of each job, and says what had become of its children.
"""

import json
import subprocess
from pathlib import Path
from unittest.mock import ANY

import pytest

from harness.nodes import Node, running

from .scripts import Scripts

ARCHIVE = Path(__file__).parents[3] / "crates/mortarmq/tests/cli/released/0.5.0.tar.gz"
PREFIXES = {"data": ["checkpoint", "journal"], "backup": ["checkpoint"]}


@pytest.fixture(params=PREFIXES)
def source(request):
    return request.param


@pytest.fixture
def node(source, tmp_path):
    subprocess.run(["tar", "-xzf", ARCHIVE, "-C", tmp_path], check=True)
    node = Node(tmp_path / "node")
    if source == "data":
        (tmp_path / "data").rename(node.config["data_dir"])
    else:
        restored = node.cli("restore", str(tmp_path / "backup"), "--data-dir", node.config["data_dir"])
        assert restored.returncode == 0, restored.stderr

    with running(node):
        yield node


def failed(state: str) -> dict:
    return {"error": "JobFailedError", "text": ANY, "state": state, "cause": ANY}


def check_finished(steps: Scripts, job: dict, outputs: list, steps_run: list[str]) -> None:
    assert steps.result(job["id"]) == outputs
    assert steps.steps_run(job["id"]) == steps_run


def check_sleeps(steps: Scripts, napping: dict, sleeping: dict) -> None:
    check_finished(steps, napping, ["first", None, "last"], ["last"])
    assert len(steps.lines("enter", napping["id"])) == 1, "a sleep that is over has begun again"

    steps.change(sleeping["id"], "reschedule?delay_ms=0")
    status = steps.wait_until_suspended(sleeping["id"])
    # A worker turns the deadline into a delay, so each postponement is late by the time of its request.
    assert status["due_at_ms"] == pytest.approx(sleeping["due_at_ms"], abs=10_000)
    assert steps.steps_run(sleeping["id"]) == []


def check_map(steps: Scripts, job: dict) -> None:
    early, late = job["children"]["early"], job["children"]["late"]
    early_outcomes = [["done"], failed("dead"), failed("canceled")]
    late_outcomes = [["done"], failed("dead"), ["pending"], ["pending"]]
    check_finished(steps, job, [early, early_outcomes, late, late_outcomes, "last"], ["last"])

    assert steps.result(early[1]) == [None], "the retry must succeed, or the outcome above need not be the saved one"
    assert [steps.steps_run(child) for child in late] == [[], [], ["pending"], ["pending"]]


def check_start(steps: Scripts, job: dict) -> None:
    (done,), (pending,) = job["children"]["done"], job["children"]["pending"]
    check_finished(steps, job, [done, ["done"], pending, ["pending"], "last"], ["last"])
    assert (steps.steps_run(done), steps.steps_run(pending)) == ([], ["pending"])


def check_large_wait(steps: Scripts, job: dict) -> None:
    (child,) = job["children"]["large"]
    check_finished(steps, job, [child, ["x" * 65_450], None], [])


def check_timeout(steps: Scripts, job: dict) -> None:
    (delayed,) = job["children"]["delayed"]
    timed_out = {"error": "TimeoutError", "text": ANY, "state": ANY, "cause": None}
    check_finished(steps, job, [delayed, timed_out, "last"], ["last"])
    assert len(steps.lines("enter", job["id"])) == 1, "the timeout of a wait has begun again"


def test_jobs_of_0_5_0(steps, source, tmp_path):
    apps = {}
    steps.tasks = {}
    for prefix in PREFIXES[source]:
        name = f"{prefix}-{steps.site.language}"
        apps[name] = json.loads((tmp_path / "receipts" / name).read_text())
        steps.tasks |= {f"{name}-parent": {}, f"{name}-child": {}}
        steps.change(apps[name]["mapping"]["children"]["early"][1], "retry")

    steps.open()
    steps.serve()

    for name, jobs in apps.items():
        check_sleeps(steps, jobs["napping"], jobs["sleeping"])
        check_map(steps, jobs["mapping"])
        check_start(steps, jobs["starting"])
        check_large_wait(steps, jobs["bulky"])
        check_timeout(steps, jobs["impatient"])
        check_finished(steps, jobs["killed"], ["first", {"$step": "sleep"}, 7, "slow", "last"], ["slow", "last"])

        children = {child for job in jobs.values() for ids in job["children"].values() for child in ids}
        assert {message["id"] for message in steps.site.messages(f"{name}-child")} == children
