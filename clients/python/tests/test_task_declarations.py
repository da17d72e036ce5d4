"""The name of an app, and the declarations that its workers send."""

import itertools
import logging
import threading
from contextlib import closing

import httpx
import pytest

from harness import until
from mortarmq import Client, ConflictError, UnavailableError
from mortarmq.tasks import App, Reject, TaskWorker


def start_and_stop(app, **options):
    worker = TaskWorker(app, **options)
    worker.stop()
    worker.run()


def test_name_prefixes_the_tasks(mortarmq_client):
    app = App(mortarmq_client, name="billing")

    @app.task
    def charge() -> None: ...

    assert (charge.name, app.task(charge.__wrapped__, name="refund").name) == ("billing.charge", "billing.refund")
    app.task(lambda: None, name="unserved")
    start_and_stop(app, tasks=["charge", "billing.refund"])
    assert {topic["name"] for topic in mortarmq_client.list_topics()} == {"billing.charge", "billing.refund"}


@pytest.mark.parametrize("name", ["", "my app", "billing.", "$dlq", "a" * 65, 7])
def test_invalid_name(name):
    with pytest.raises((TypeError, ValueError), match="cannot name an app|name must be a str"):
        App(name=name)


def test_removed_option_is_reset(mortarmq_client):
    for options in ({"max_attempts": 1}, {}):
        app = App(mortarmq_client)
        app.task(lambda: None, name="mail", **options)
        start_and_stop(app)
        assert mortarmq_client.get_group("mail")["settings"]["max_attempts"] == options.get("max_attempts", 40)


@pytest.mark.parametrize(
    ("code", "kept"), [(["mail"], ["shop.mail"]), (["mail", "report"], ["shop.mail", "shop.report"])]
)
def test_schedule_leaves_with_its_task_but_not_with_a_selection(mortarmq_client, code, kept):
    def release(names):
        app = App(mortarmq_client, name="shop")
        for name in names:
            app.task(lambda: None, name=name, cron="@yearly")
        return app

    start_and_stop(release(["mail", "report"]))
    start_and_stop(release(code), tasks=["mail"])
    assert [it["topic"] for it in mortarmq_client.schedules()] == kept


def test_two_apps_on_one_topic_get_a_warning(app, serve, caplog):
    cleanup = app.task(lambda: None, name="cleanup")
    serve()
    cleanup.enqueue().result(30)

    other = App(app.client)
    other.task(lambda cart: None, name="cleanup")
    start_and_stop(other)
    (warning,) = (it.message for it in caplog.records if it.levelname == "WARNING")
    assert warning.startswith("cleanup: ")
    assert "<lambda>()" in warning


class Script:
    """Answers an app's declarations with its `responses` in turn, and repeats the last. `None` asks the broker."""

    def __init__(self, app, monkeypatch):
        self.responses = [{}]
        self.bodies = []
        self._send = app.client._send
        monkeypatch.setattr(app.client, "_send", self._intercept)

    def phases(self):
        return [body["phase"] for body in self.bodies]

    def _intercept(self, request):
        if request.path != "/declarations":
            return self._send(request)

        self.bodies.append(request.body)
        response = self.responses[min(len(self.bodies), len(self.responses)) - 1]
        if response is None:
            return self._send(request)
        if isinstance(response, Exception):
            raise response
        return {"interval_ms": 20, "notices": [], "errors": []} | response


@pytest.fixture
def script(app, monkeypatch):
    return Script(app, monkeypatch)


def error_item(topic, status):
    return {"topic": topic, "status": status, "code": "CODE", "error": f"problem {status}"}


def test_busy_worker_keeps_declaring_and_stops_once(app, script, serve):
    started, released = threading.Event(), threading.Event()
    app.task(lambda: started.set() or released.wait(30), name="block", max_priority=1, lease=5).enqueue()
    run = serve(concurrency=1)
    assert started.wait(30)
    count = len(script.bodies)
    until(lambda: len(script.bodies) > count + 2)

    run.stop()
    until(lambda: "stop" in script.phases())
    released.set()
    run.result()
    assert script.phases() == ["start", *["run"] * (len(script.bodies) - 2), "stop"]
    assert all(body | {"phase": "start"} == script.bodies[0] for body in script.bodies)
    assert script.bodies[0]["tasks"][0]["settings"] == {"lease_ms": 5000}
    assert script.bodies[0]["slots"] == 1


def test_drain_declares_no_schedule(app, script):
    script.responses = [{"interval_ms": 10_000}]
    app.task(lambda: None, name="tick", cron="@daily")
    app.client.create_topic("tick", preset="jobs")
    app.drain()
    assert script.phases() == ["start", "stop"]
    assert (script.bodies[0]["skip_schedules"], "schedule" in script.bodies[0]["tasks"][0]) == (True, False)


def test_temporary_error_holds_up_no_job_and_is_one_line(app, script, serve, caplog):
    tasks = [app.task(lambda: 1, name=f"t{index}") for index in range(8)]
    for task in tasks:
        app.client.create_topic(task.name, preset="jobs")
    script.responses = [{"errors": [error_item(task.name, 503) for task in tasks[1:]]}]
    serve()
    assert tasks[0].enqueue().result(30) == 1
    until(lambda: len(script.bodies) > 1)
    assert set(script.phases()) == {"start"}

    script.responses = [{}]
    until(lambda: "run" in script.phases())
    (warning,) = caplog.messages
    assert warning == "t1, t2, t3, t4, t5 and 2 more: cannot declare the settings, and will keep trying: problem 503"


def rejecting(app, seen):
    @app.task
    def charge() -> None:
        raise Reject

    charge.on_dead(seen.append)
    return charge


@pytest.mark.parametrize("failure", [{"errors": [error_item("charge", 503)]}, UnavailableError("busy")], ids=type)
def test_no_job_dies_before_its_on_dead_is_declared(app, script, serve, failure):
    seen, script.responses = [], [failure, failure, None]
    job = rejecting(app, seen).enqueue()
    serve()
    until(lambda: seen == [job])


def test_on_dead_misses_no_job_of_a_topic_that_is_created_again(app, script, serve, caplog):
    seen, script.responses = [], [None]
    charge = rejecting(app, seen)
    charge.enqueue()
    serve()
    until(lambda: seen)

    script.responses = [UnavailableError("busy")] * (len(script.bodies) + 2) + [None]
    app.client.delete_topic("charge")
    until(lambda: "is created again" in caplog.text)
    job = charge.enqueue()
    until(lambda: seen[1:] == [job])


def test_on_dead_misses_no_job_of_a_topic_that_is_deleted_during_a_declaration(app, serve, caplog, monkeypatch):
    seen, jobs, numbers, send = [], [], itertools.count(), app.client._send
    charge = rejecting(app, seen)

    def intercept(request):
        if request.path != "/declarations":
            return send(request)
        if (number := next(numbers)) == 2:
            raise UnavailableError("busy")

        response = send(request)
        if number == 1:
            app.client.delete_topic("charge")
            until(lambda: "is created again" in caplog.text)
            jobs.append(charge.enqueue())
        return response | {"interval_ms": 20} if number == 0 else response

    monkeypatch.setattr(app.client, "_send", intercept)
    serve()
    until(lambda: jobs and seen == jobs)


def test_conflict_fails_only_the_start(app, script, serve, caplog):
    app.task(lambda: None, name="mail")
    conflict = {"errors": [error_item("mail", 409)]}
    script.responses = [conflict]
    with pytest.raises(ConflictError, match="the task mail: problem 409"):
        TaskWorker(app).run()

    script.bodies.clear()
    script.responses = [{}, ConflictError("refused"), conflict]
    run = serve()
    until(lambda: len(script.bodies) > 5)
    assert (run.done(), caplog.text.count("problem 409"), caplog.text.count("refused")) == (False, 1, 1)


def test_lasting_notice_is_logged_once(app, script, serve, caplog):
    def notices(*levels):
        return {"notices": [{"topic": "mail", "level": level, "text": f"the {level}"} for level in levels]}

    caplog.set_level(logging.INFO, "mortarmq")
    app.task(lambda: None, name="mail")
    app.client.create_topic("mail", preset="jobs")
    script.responses = [notices("info", "warning"), notices("info", "warning", "error"), notices("error")]
    serve()
    until(lambda: len(script.bodies) > 4)
    logged = [it.levelname for it in caplog.records if it.message.startswith("mail: the ")]
    assert logged == ["INFO", "WARNING", "INFO", "ERROR"]


def test_tasks_without_a_leader_share_one_warning(relay, caplog):
    def intercept(route, forward):
        if route != "work":
            return forward()
        polls.append(route)
        errors = [error_item(name, 503) for name in ("lost-a", "lost-b")]
        return httpx.Response(200, json={"results": [], "messages": [], "errors": errors})

    polls, relay.intercept = [], intercept
    with closing(App(Client(relay.url, timeout=2))) as app:
        for name in ("lost-a", "lost-b"):
            app.task(lambda: None, name=name)
        worker = TaskWorker(app)
        threading.Thread(target=lambda: (until(lambda: len(polls) > 2), worker.stop())).start()
        worker.run()
    assert caplog.messages == ["lost-a, lost-b: cannot receive jobs, and will keep trying: problem 503"]
