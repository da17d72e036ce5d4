"""The schedules that a program sets at run time."""

import asyncio
import shutil
from contextlib import closing
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest

from mortarmq import Client, ConflictError, OutcomeUnknownError, UnreachableError, _operations
from mortarmq.tasks import App, DirectoryStore, Reject, TaskWorker, schedule

# No occurrence can fall into a test.
DISTANT = f"0 9 1 {(datetime.now(UTC).month + 5) % 12 + 1} *"
NAMES = ["task", "_task", "__task", ".", "..", "_..", "_", "ann@example.com", "auth0|1/2?a=%41#b +", "é😀", "x" * 255]


def digest_of(app, **options):
    @app.task(**options)
    def digest(user: str = "all", since: date | None = None) -> str:
        return user

    return digest


def test_set_change_and_delete(app):
    digest = digest_of(app)
    assert (digest.get_schedule("anna"), list(digest.schedules()), digest.unschedule("anna")) == (None, [], None)

    digest.schedule("anna", "@yearly", "UTC", "old")
    options = digest.options(key="änna", tags=["trial"])
    created = options.schedule("anna", DISTANT, ZoneInfo("Asia/Tokyo"), "anna", since=date(2030, 1, 2))
    assert [created] == [digest.get_schedule("anna")] == list(digest.schedules())
    assert (created.cron, created.time_zone, created.key, created.tags) == (DISTANT, "Asia/Tokyo", "änna", ["trial"])
    assert (created.arguments, created.next_at.hour) == ({"user": "anna", "since": date(2030, 1, 2)}, 0)

    app.client.pause_schedule("digest", "anna")
    assert (digest.get_schedule("anna").paused, digest.get_schedule("anna").next_at) == (True, None)
    assert (digest.unschedule("anna"), digest.unschedule("anna"), digest.get_schedule("anna")) == (None, None, None)


def test_any_name_leaves_the_declared_schedule_alone(app, monkeypatch):
    monkeypatch.setattr(schedule, "_PAGE_SIZE", 1)
    monkeypatch.setattr(_operations, "_PAGE_MAX", 2)
    digest = digest_of(app, cron=DISTANT)
    (worker := TaskWorker(app)).stop()
    worker.run()
    assert digest.get_schedule("task") is None

    async def set_and_delete():
        for name in NAMES:
            assert (await digest.aschedule(name, DISTANT, "UTC", name)).name == name
            assert (await digest.aget_schedule(name)).arguments == {"user": name}
        assert sorted([it.name async for it in digest.aschedules()]) == sorted(NAMES)
        assert len(app.client.schedules("digest", prefix="_")) == 7

        for name in NAMES:
            await digest.aunschedule(name)
        await app.aclose()

    asyncio.run(set_and_delete())
    assert [(it["name"], it["message"]["payload"]) for it in app.client.schedules("digest")] == [("task", {})]


@pytest.mark.parametrize(
    ("task", "options"), [({"unique": True, "max_priority": 2}, {"priority": 2}), ({"ordered": True}, {"key": "anna"})]
)
def test_scheduled_job_equals_an_enqueued_one(mortarmq_broker, tmp_path, task, options):
    with closing(App(store=DirectoryStore(tmp_path), inline_bytes=0)) as app:
        digest = digest_of(app, **task)
        enqueuer = digest.options(tags=["own"], **options)
        setter = app.task(lambda: enqueuer.schedule("anna", DISTANT, "UTC", "anna").name, name="setter")
        trace = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "mortarmq-tags": '["inherited"]'}
        app.drain()
        app.client.publish(setter.name, {}, headers=trace)
        app.drain()

        app.client.run_schedule("digest", "anna")
        job = enqueuer.enqueue("anna")
        enqueued, scheduled = (it.view["message"] for it in app.jobs(task=digest))
        for name in ("key", "priority"):
            assert scheduled.get(name) == enqueued.get(name)
        assert sorted(map(str, scheduled["headers"])) == sorted(map(str, enqueued["headers"]))
        assert scheduled["payload"] == enqueued["payload"] | {"$stored": f"_schedules/{enqueued['payload']['$stored']}"}

        assert digest.get_schedule("anna").arguments == {"user": "anna"}
        app.drain()
        assert job.result(0) == "anna"


def test_stored_arguments_outlast_the_expiry_but_not_an_erasure(mortarmq_broker, tmp_path):
    with closing(App(name="shop", store=DirectoryStore(tmp_path), inline_bytes=0)) as app:
        digest = digest_of(app)
        digest.options(key="42").enqueue("anna")
        digest.options(key="42").schedule("anna", DISTANT, "UTC", "anna")
        app.drain()
        shutil.rmtree(tmp_path / "shop")

        app.client.run_schedule(digest.name, "anna")
        (job,) = digest.list_jobs()
        assert (app.drain(), app.job(job.view["id"]).result(0)) == (1, "anna")

        app.client.publish(digest.name, job.view["message"]["payload"], key="43")
        with pytest.raises(Reject, match="outside the prefix"):
            app.drain()
        app.store.erase(key="42")
        assert [it for it in tmp_path.rglob("*") if it.is_file()] == []


def test_refusals(app):
    digest = digest_of(app)
    refused = {
        "takes no delay": (digest.options(delay=1), "UTC"),
        "takes no idempotency_key": (digest.options(idempotency_key="a"), "UTC"),
        "time_zone must be": (digest, None),
        "needs a key": (digest_of(app, name="ordered", ordered=True), "UTC"),
        "debounced task cannot": (digest_of(app, name="debounced", debounce=1), "UTC"),
    }
    for text, (task, time_zone) in refused.items():
        with pytest.raises(TypeError, match=text):
            task.schedule("anna", DISTANT, time_zone)
    assert not app.client.schedules()


def test_unschedule_outlasts_a_lost_response(stub):
    lost, missing = (502, {}, "Bad Gateway"), '"error": "none", "code": "UNKNOWN_SCHEDULE", "outcome": "refused"'
    stub.RequestHandlerClass.do_DELETE = stub.RequestHandlerClass.respond
    stub.responses = [lost, (404, {}, f"{{{missing}}}")]
    with closing(App(Client(stub.url))) as app:
        digest_of(app).unschedule("anna")
    assert len(stub.requests) == 2

    # A node without a leader may not know of the schedule.
    stub.requests.clear()
    stub.responses = [lost, (404, {}, f'{{{missing}, "stale": true}}')]
    with closing(App(Client(stub.url, timeout=0.3))) as app, pytest.raises((OutcomeUnknownError, UnreachableError)):
        digest_of(app).unschedule("anna")


def test_full_quota_names_its_remedy(stub):
    stub.responses = [(409, {}, '{"error": "too many", "code": "QUOTA_EXCEEDED", "outcome": "refused"}')]
    stub.RequestHandlerClass.do_PUT = stub.RequestHandlerClass.respond
    with Client(stub.url) as client, pytest.raises(ConflictError, match="Delete the schedules"):
        client.set_schedule("digest", "anna", {}, cron=DISTANT)
