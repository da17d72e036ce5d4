"""Builds the scripts that programs/steps.py and programs/steps.mjs interpret, and runs them."""

import json
import sys
from collections import defaultdict
from urllib.parse import quote

import pytest

from harness import until

from .sites import Site, Worker

STYLES = ["python", "python-async", "typescript"]
QUICK_STYLES = ["python", pytest.param("python-async", marks=pytest.mark.long), "typescript"]
"""The default run has each language once."""
HOUR_MS = 3_600_000
MIB = 1 << 20
JSON = {"Content-Type": "application/json"}

quick_styles = pytest.mark.parametrize("style", QUICK_STYLES)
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


def receive(signal: str, name: str = "", **options: object) -> dict:
    return op("wait_for_signal", name=name or f"{signal} came", signal=signal, **options)


def emit(*values: object, **options: object) -> dict:
    return op("emit", values=values, **options)


def attempt(*script: dict) -> dict:
    """Its output describes the script's error, if there is one."""
    return op("try", script=script)


def length(of: dict) -> dict:
    return op("length", of=of)


def hold(gate: str = "gate") -> dict:
    return op("hold", gate=gate)


def text(size: int) -> dict:
    return op("text", size=size)


def shown(events: list[dict]) -> dict[str | None, list]:
    """The values of each step that a reader shows after these events."""
    values = defaultdict(list)
    for event in events:
        if event["type"] == "output":
            values[event["step"]].append(event["value"])
        elif event["type"] == "reset":
            values.pop(event["step"], None)
    return dict(values)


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

    def follow(self, cursors: dict[str, str | None]) -> Worker:
        """Starts a program that records the events of each job after its cursor, and exits when all have ended."""
        (self.site.directory / "cursors").write_text(json.dumps(cursors))
        command = [sys.executable, "follower.py"] if self.site.language == "python" else ["node", "follower.mjs"]
        return self.site.run(command, {"LEASE_S": "30", "ASYNC": "1" if self._style == "python-async" else ""})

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

    def refusal(self, job: str) -> str:
        """The error of a job that must be dead without a retry."""
        status = self.death(job)
        assert (status["attempts"], status["cause"]) == (1, "rejected"), status
        return status["last_error"].partition("\n")[0]

    def saved(self, job: str) -> dict:
        return self.site.node.http("GET", f"/v1/jobs/{job}/saved?group=default").json()["values"]

    def change(self, job: str, action: str) -> dict:
        return self.site.node.http("POST", f"/v1/jobs/{job}/{action}", headers={"X-Narad-Client": "tests"}).json()

    def signal(self, job: str, name: str, value: object = None) -> dict:
        target = f"/v1/jobs/{job}/signals/{quote(name, safe='')}"
        response = self.site.node.http("POST", target, json.dumps(value).encode(), JSON).json()
        return {"accepted": response["accepted"], "value": response["value"]}

    def perform(self, *script: dict) -> list:
        """Has the client of the worker do something, as a caller would."""
        return self.result(self.enqueue(*script, task="child"))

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
