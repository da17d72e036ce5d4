"""Builds the scripts that programs/steps.py and programs/steps.mjs interpret, and runs them."""

import json

import pytest

from harness import until

from .sites import Site, Worker

STYLES = ["python", "python-async", "typescript"]
HOUR_MS = 3_600_000

python_only = pytest.mark.parametrize("style", STYLES[:2])
typescript_only = pytest.mark.parametrize("style", STYLES[2:])


def op(do: str, **fields: object) -> dict:
    return {"do": do, **fields}


def run(name: str, *script: dict, **fields: object) -> dict:
    """Without a `value`, each call of its function returns another token."""
    return op("run", name=name, script=script, **fields)


def seq(*script: dict) -> dict:
    return op("seq", script=script)


def loop(name: str, rounds: int, *script: dict) -> dict:
    return op("loop", name=name, rounds=rounds, script=script)


def sleep(name: str, ms: int) -> dict:
    return op("sleep", name=name, ms=ms)


def start(name: str, *script: dict, task: str = "child", **options: object) -> dict:
    return op("start", name=name, task=task, script=script, **options)


def fan_out(name: str, scripts: list[list[dict]], task: str = "child", **options: object) -> dict:
    return op("map", name=name, task=task, scripts=scripts, **options)


def wait(of: str, **options: object) -> dict:
    return op("wait", name=f"{of} ended", of=of, **options)


def hold(gate: str = "gate") -> dict:
    return op("hold", gate=gate)


def text(size: int) -> dict:
    return op("text", size=size)


class Scripts:
    """The app has the tasks `parent` and `child`, unless `tasks` is changed before a worker starts."""

    def __init__(self, site: Site, style: str) -> None:
        self.site = site
        self.tasks: dict[str, dict] = {"parent": {}, "child": {}}
        self._style = style

    def launch(self, *flags: object, **options) -> Worker:
        variables = {"TASKS": json.dumps(self.tasks), "ASYNC": "1" if self._style == "python-async" else ""}
        return self.site.launch(*flags, program="steps", **variables, **options)

    def serve(self, *flags: object, **options) -> Worker:
        worker = self.launch(*flags, **options)
        assert worker.wait_until_started(), worker.log()
        return worker

    def enqueue(self, *script: dict, task: str = "parent", **fields: object) -> str:
        return self.enqueue_all([script], task, **fields)[0]

    def enqueue_all(self, scripts: list, task: str = "parent", **fields: object) -> list[str]:
        messages = [{"payload": {"script": script}, **fields} for script in scripts]
        response = self.site.node.http("POST", f"/v1/topics/{task}/produce/batch", {"messages": messages})
        return [it["id"] for it in response.json()["messages"]]

    def result(self, job: str) -> list:
        status = self.site.wait_for_end(job)
        assert status["state_name"] == "done", status
        assert not status.get("result_error")
        return status["result"]

    def death(self, job: str) -> dict:
        status = self.site.wait_for_end(job)
        assert status["state_name"] == "dead", status
        return status

    def saved(self, job: str) -> dict:
        return self.site.node.http("GET", f"/v1/jobs/{job}/saved?group=default").json()["values"]

    def change(self, job: str, action: str) -> dict:
        return self.site.node.http("POST", f"/v1/jobs/{job}/{action}", headers={"X-Narad-Client": "tests"}).json()

    def lines(self, event: str, job: str) -> list[dict]:
        return [line for line in self.site.records.lines(event) if line["job"] == job]

    def steps_run(self, job: str) -> list[str]:
        """The name of the step, for each call of a step's function."""
        return [line["name"] for line in self.lines("step", job)]

    def wait_until_suspended(self, job: str, runs: int = 1) -> dict:
        until(lambda: len(self.lines("middleware", job)) >= runs)
        return until(lambda: (status := self.site.status(job))["state_name"] == "delayed" and status)

    def wait_until_held(self, job: str, times: int = 1) -> dict:
        return until(lambda: self.lines("hold", job)[times - 1 :])[0]

    def open(self, gate: str = "gate") -> None:
        (self.site.directory / gate).touch()
