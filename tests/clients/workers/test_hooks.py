"""The code around a job: middleware, hooks, `on_dead` and follow-ups."""

import os
import re
from pathlib import Path

import pytest

from harness import until
from mortarmq import Client

GUIDE = Path(__file__).parents[3] / "docs/guides/failures.md"
SENTRY_FILES = {"python": "# sentry_setup.py", "typescript": "// sentry-setup.mjs"}
ORDINARY_ERROR = {"does": "raise", "variant": 8}

DEATHS = [
    # The task, its job's arguments, and the attempts, reason and part of the error that the job dies with.
    ("once", {"does": "crash"}, 1, "nacked", "SIGKILL"),
    ("plain", ORDINARY_ERROR, 3, "nacked", "its own cause"),
    ("plain_async", {"does": "reject"}, 1, "rejected", "no retry can help"),
    ("once_timed", {"does": "overrun"}, 1, "nacked", "timeout"),
]


def lines_of(site, job, *events):
    return [line for line in site.records.lines(*events) if line["job"] == job]


def wait_for_handlers(site, task):
    until(lambda: site.group(f"$dlq.{task}", "on_dead")["depth"] == 0)


def cause_deaths(site):
    """Returns the jobs of `DEATHS`. They die in turn, because a crash would repeat another job's `on_dead`."""
    jobs = []
    for task, arguments, *_ in DEATHS:
        jobs.append(site.enqueue(task, **arguments))
        assert site.wait_for_end(jobs[-1])["state_name"] == "dead"
        wait_for_handlers(site, task)
    return jobs


def test_middleware_surrounds_every_attempt_and_provides_a_value(site):
    worker = site.start(program="hooks")
    failing = {task: site.enqueue(task, **ORDINARY_ERROR) for task in ("plain", "plain_async")}
    provided = site.enqueue("provided", "work")

    assert site.wait_for_end(provided)["result"] == f"session 2 of {provided}"
    calls = lines_of(site, provided, "enter", "rollback", "commit")
    assert [it["event"] for it in calls] == ["enter", "rollback", "enter", "commit"]

    for task, job in failing.items():
        assert site.wait_for_end(job)["state_name"] == "dead"
        entries, exits = lines_of(site, job, "enter"), lines_of(site, job, "rollback")
        seen = [(it["task"], it["arguments"], it["attempt"], it["is_last"]) for it in entries]
        assert seen == [(task, ORDINARY_ERROR, attempt, attempt == 3) for attempt in (1, 2, 3)]
        for entry, run, exit in zip(entries, site.records.runs(job), exits, strict=True):
            assert entry["time"] < run.started < run.events["end"] < exit["time"]

    assert worker.stop() == 0
    events = [line["event"] for line in site.records.lines("on_start", "enter", "on_stop")]
    assert events == ["on_start", *["enter"] * 8, "on_stop"]


def test_on_dead_sees_every_kind_of_death(site):
    site.start(program="hooks")
    jobs = cause_deaths(site)

    for job, (task, arguments, attempts, reason, error) in zip(jobs, DEATHS, strict=True):
        calls = lines_of(site, job, "on_dead")
        seen = [(it["task"], it["arguments"], it["attempts"], it["reason"]) for it in calls]
        assert seen == [(task, arguments, attempts, reason)]
        assert error in calls[0]["error"]
        assert site.status(job)["state_name"] == "dead"

    # A retried job that dies again is a new death.
    with Client(site.node.url, token="") as client:
        client.retry(rejected := jobs[2])
    until(lambda: len(lines_of(site, rejected, "on_dead")) == 2)
    assert len(site.records.runs(rejected)) == 2


def test_on_dead_outlasts_killed_workers(site):
    options = {"program": "hooks", "lease_s": 2, "HOLD_ON_DEAD": "1"}
    first = site.start(**options)
    site.node.http("PATCH", "/v1/topics/$dlq.once/groups/on_dead", {"lease_ms": 1000, "retry_backoff_base_ms": 50})
    job = site.wait_for_start(site.enqueue("once", "hold")).job

    # The first kill is the job's death, which no worker sees. The second one interrupts its handler.
    first.destroy()
    assert site.wait_for_end(job)["state_name"] == "dead"
    second = site.start(**options)
    until(lambda: lines_of(site, job, "on_dead"))
    second.destroy()

    site.open_gate()
    third = site.start(program="hooks")
    wait_for_handlers(site, "once")
    calls = lines_of(site, job, "on_dead")
    assert {(it["worker"], it["reason"]) for it in calls} == {(it.number, "lease_expired") for it in (second, third)}
    assert {it["error"] for it in calls} == {"its lease expired, as when its worker is killed"}
    assert site.status(job)["state_name"] == "dead"

    with Client(site.node.url, token="") as client:
        client.retry(job)
    assert site.wait_for_end(job)["state_name"] == "done"


def test_sentry_gets_one_event_for_each_dead_job(site, proxy):
    heading = SENTRY_FILES[site.language]
    (example,) = re.findall(rf"^```\w+\n({re.escape(heading)}\n.*?)^```", GUIDE.read_text(), re.M | re.S)
    (site.directory / heading.split()[1]).write_text(example)
    (site.directory / "node_modules/@sentry").symlink_to(Path(os.environ["CLIENT_TOOLS"], "node_modules/@sentry"))

    # The SDKs need an address. The recording transports never use it, and it is that of the test's own proxy.
    worker = site.start(program="tracked", SENTRY_DSN=proxy.endpoint.replace("//", "//key@") + "/1")
    assert site.wait_for_end(site.enqueue("provided", "work"))["attempts"] == 2
    deaths = [(task, error, job) for (task, *_, error), job in zip(DEATHS, cause_deaths(site), strict=True)]

    # Sentry drops an event that equals the previous one.
    twins = site.enqueue_many(2, "plain", "reject")
    assert [site.wait_for_end(job)["state_name"] for job in twins] == ["dead"] * 2
    wait_for_handlers(site, "plain")
    deaths += [("plain", "no retry can help", job) for job in twins]
    assert worker.stop() == 0

    events = site.records.lines("sentry")
    assert len(events) == len(deaths), events
    for task, error, job in deaths:
        (event,) = (it for it in events if it["tags"] == {"task": task, "job_id": job})
        assert event["level"] == "error"
        assert all(part in event["message"] for part in (task, job, error)), event


def parents_with_child(site):
    return sorted(message["payload"]["other"] for message in site.messages("child"))


@pytest.mark.parametrize("kills", [2, pytest.param(15, marks=pytest.mark.long)])
def test_follow_up_is_stored_exactly_once_with_the_ack(site, kills):
    site.create_topic("child")
    parents = []
    for _ in range(kills):
        worker = site.start("--task=parent", program="hooks", lease_s=2)
        held = site.enqueue("parent", "hold")
        until(lambda held=held: lines_of(site, held, "follow_up"))

        # The other jobs take no time, so the kill tends to find them in their commits.
        enough = len(site.records.lines("follow_up")) + 20
        parents += site.enqueue_many(60, "parent", "work")
        until(lambda enough=enough: len(site.records.lines("follow_up")) >= enough, interval_s=0.002)
        worker.destroy()

        assert {site.status(job)["state_name"] for job in parents_with_child(site)} <= {"done"}
        # The held job would take a slot of each later worker.
        site.node.http("POST", f"/v1/jobs/{held}/cancel", {"running": True})

    site.start(program="hooks")
    assert {site.wait_for_end(job)["result"] for job in parents} == {"done"}
    assert parents_with_child(site) == sorted(parents)
