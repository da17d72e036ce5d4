"""The options of a task that concern keys: turns, limits per key, `unique` and `debounce`."""

import asyncio
import hashlib
import json
import random
import struct
import subprocess
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import pytest
from pydantic import AfterValidator, BaseModel, Field

from harness import until
from mortarmq import Client, Outgoing
from mortarmq.tasks import App, JobFailedError, TaskWorker, step

UNSET = sentinel("UNSET")


@pytest.fixture
def release(mortarmq_client):
    """Declares one release of a program with the task `index`."""

    def release(**options):
        app = App(mortarmq_client)
        return app, app.task(lambda value=None: value, name="index", **options)

    return release


def deploy(app):
    worker = TaskWorker(app)
    worker.stop()
    worker.run()


def key_of(app, job):
    status = job.status()
    return app.client.peek(status["topic"], partition=status["partition"], start=status["sequence"], limit=1)[0].key


def test_keys_take_turns(app):
    runs = []
    mail = app.task(lambda to: runs.append(to), name="mail")
    for tenant in "a" * 20 + "b":
        mail.options(key=tenant).enqueue(tenant)

    assert app.drain() == 21
    assert "b" in runs[:2]


def test_limits_per_key_follow_the_options(release, mortarmq_client):
    def settings():
        actual = mortarmq_client.get_group("index")["settings"]
        return actual["fair"], actual["max_leases_per_key"], actual["key_interval_ms"]

    release(max_leases_per_key=2, key_interval=60)[1].enqueue()
    assert settings() == (True, 2, 60_000)
    deploy(release(max_leases_per_key=3)[0])
    assert settings() == (True, 3, 60_000)
    deploy(release(fair=False)[0])
    assert settings() == (False, 0, 0)


def test_drain_waits_for_the_key_interval(release):
    app, index = release(key_interval=0.3)
    for value in range(3):
        index.options(key="a").enqueue(value)
    assert app.drain() == 3


def test_unique_runs_the_last_job_of_each_key(release):
    app, index = release(unique=True)
    derived = [index.enqueue(value) for value in (1, 2, 1)]
    given = [index.options(unique_key="k").enqueue(value) for value in (3, 4, 5)]

    # No worker has started yet.
    until(lambda: app.client.get_group("index")["depth"] == 3)
    assert derived[0].status()["superseded_by"]["id"] == derived[2].id
    assert app.drain() == 3
    assert asyncio.run(result_of(app, given[0])) == 5
    assert [job.result(0) for job in derived + given] == [1, 2, 1, 5, 5, 5]


def test_order_of_a_set_does_not_change_the_derived_key(app):
    @app.task(unique=True)
    def index(documents: frozenset[int] = frozenset([8, 0])) -> None: ...

    # These numbers share a slot of a small set, which thus keeps the order of their insertion.
    for order in ([0, 8], [8, 0], [0, 8, 16], [16, 8, 0]):
        index.enqueue(frozenset(order))
    index.enqueue()
    assert app.drain() == 2


@dataclass(slots=True)
class Slotted:
    startsAt: datetime  # noqa: N815


class Aliased(BaseModel):
    starts_at: datetime = Field(alias="startsAt")


@pytest.mark.parametrize("kind", [Slotted, Aliased])
def test_time_in_any_class_has_the_key_of_a_javascript_date(app, kind):
    @app.task(unique=True)
    def index(event: kind) -> None: ...

    job = index.enqueue(kind(startsAt=datetime(2030, 1, 2, tzinfo=UTC)))
    text = '["index",{"event":{"startsAt":"2030-01-02T00:00:00.000Z"}}]'
    assert key_of(app, job) == "sha256:" + hashlib.sha256(text.encode()).hexdigest()


def test_changed_default_loses_no_job(mortarmq_client):
    def release(default):
        def render(document: int, language: str = default) -> str:
            return language

        app = App(mortarmq_client)
        return app, app.task(render, unique=True)

    (_, old), (app, new) = release("en"), release("de")
    jobs = [old.enqueue(7, "en"), new.enqueue(7, "de"), new.enqueue(7), new.enqueue(8, "fr"), old.enqueue(8, "fr")]
    assert app.drain() == 3
    assert [job.result(0) for job in jobs] == ["en", "de", "de", "fr", "fr"]


@pytest.mark.parametrize("base", [object, BaseModel])
def test_changed_default_of_a_field_loses_no_job(mortarmq_client, base):
    def release(default):
        class Page(base):
            language: str = default

        kind = dataclass(Page) if base is object else Page

        def render(page: kind) -> str:
            return page.language

        app = App(mortarmq_client)
        return app, app.task(render, unique=True).enqueue(kind())

    (_, old), (app, new) = release("en"), release("de")
    assert (app.drain(), old.result(0), new.result(0)) == (2, "en", "de")


def test_key_of_a_remote_has_the_default_that_it_leaves_to_the_worker(app, mortarmq_client):
    @app.task(unique=True)
    def render(language: str = "en") -> None: ...

    @App(mortarmq_client).remote(name="render")
    def remote(language: str | UNSET = UNSET) -> None: ...

    deploy(app)
    jobs = [render.enqueue(), remote.enqueue(), remote.enqueue("en"), remote.enqueue("de")]
    default = hashlib.sha256(b'"en"').hexdigest()[:32]
    texts = [f'["render",{{"language":"{it}"}}]' for it in (default, default, default, "de")]
    assert [key_of(app, it) for it in jobs] == ["sha256:" + hashlib.sha256(it.encode()).hexdigest() for it in texts]


def test_worker_declares_only_the_digests_of_its_defaults(app):
    deep = json.loads("[" * 150 + "]" * 150)

    @app.task(unique=True)
    def index(
        large: str = "é" * 5000,
        token: str = "secret",
        second: str = "b" * 5000,
        rounded: object = (2**53 + 1,),
        huge: int = 10**400,
        half: str = "\ud800",
        nested: object = deep,
        log: object = object(),  # noqa: B008
        since: datetime = datetime(2030, 1, 2, tzinfo=UTC),
        long: float = 1.0715660391465826e-75,
        ratio: float = 0.1,
    ) -> None: ...

    deploy(app)
    declared = app.client.get_topic("index")["terms"]["defaults"]
    assert (declared["token"], "log" in declared) == (hashlib.sha256(b'"secret"').hexdigest()[:32], False)
    assert key_of(app, index.enqueue()) == key_of(app, index.enqueue(second="b" * 5000))


def test_only_a_unique_task_converts_its_defaults(app):
    def load(account):
        raise LookupError("the default is only a placeholder")

    @app.task
    def index(account: Annotated[int, AfterValidator(load)] = 0) -> None: ...

    index.enqueue()
    assert app.drain() == 1


@pytest.mark.parametrize("options", [{"unique": True}, {"debounce": 1}, {"unique": True, "ordered": True}])
def test_unique_task_refuses_key(options):
    with pytest.raises(TypeError, match=r"options\(unique_key=\.\.\.\)"):
        App().task(lambda: None, name="index", **options).options(key="acme")


def test_unique_key_needs_a_unique_task():
    with pytest.raises(TypeError, match="unique_key has no effect without unique or debounce"):
        App().task(lambda: None, name="index").options(unique_key="acme")


def test_unique_key_supersedes_a_job_of_the_previous_release(release):
    app, index = release(unique=True)
    deploy(app)
    old = app.client.publish("index", {"value": 1}, key="k", headers={"mortarmq-unique": "index"})
    index.options(unique_key="k").options(ttl=3600).enqueue(2)
    assert (app.drain(), app.job(old.id).result(0)) == (1, 2)


@pytest.mark.parametrize("unique", [True, False])
def test_key_of_a_parent_supersedes_no_child(release, unique):
    app, index = release(unique=unique)
    parent = app.task(lambda: step.wait("all", step.map("each", index, range(5))), name="parent", unique=True)
    job = parent.options(unique_key="acme").enqueue()
    app.drain()
    assert job.result(0) == [0, 1, 2, 3, 4]


async def result_of(app, job):
    try:
        return await job.aresult(30)
    finally:
        await app.aclose()


def test_debounce_delays_each_job(release):
    app, index = release(debounce=3600)
    jobs = [index.options(unique_key="k").enqueue(value) for value in range(3)]
    assert jobs[2].status()["due_in_ms"] > 3_500_000

    assert (app.drain(), app.drain(skip_delays=True)) == (0, 1)
    assert jobs[0].result(0) == 2


def test_deleted_topic_keeps_the_latest_again(release):
    app, index = release(unique=True)
    index.enqueue()
    app.client.delete_topic("index")
    index.enqueue()
    index.enqueue()
    assert app.drain() == 1


def test_equal_calls_have_one_key(app):
    @app.task(unique=True)
    def resize(image: object, width: float = 1, log: object = object()) -> None: ...  # noqa: B008

    equal = [
        resize.enqueue({"a": 1, "b": [0]}),
        resize.enqueue({"b": (-0.0,), "a": 1.0}, 1),
        resize.enqueue(width=1.0, image={"a": 1, "b": [0]}),
    ]
    assert len({key_of(app, job) for job in equal}) == 1

    values = [1, "1", True, None, [1], {"1": 1}, 2**70, 2**70 + 1, 10**40, 10**40 + 1]
    different = [resize.enqueue(1, 2), resize.enqueue(1, log=None), *map(resize.enqueue, values)]
    assert len({key_of(app, job) for job in different}) == len(different)


def test_key_is_stable(release):
    app, index = release(unique=True)
    text = '["index",{"value":{"a":[1.5e+0,1e+2,null],"b":"é"}}]'
    job = index.enqueue({"b": "é", "a": [1.5, 100, None]})
    assert key_of(app, job) == "sha256:" + hashlib.sha256(text.encode()).hexdigest()


ENQUEUE_IN_TYPESCRIPT = """
    import { json } from "node:stream/consumers";
    import { App } from "mortarmq/tasks";

    const index = new App().task("index", { unique: true }, () => {});
    for (const value of await json(process.stdin)) console.log((await index.enqueue({ value })).id);
"""


def test_both_clients_derive_the_same_key(release):
    generator = random.Random(1)
    floats = [struct.unpack("d", generator.randbytes(8))[0] for _ in range(500)]
    values = [
        *(0, -0.0, 1.0, 100, -7, 0.1, 1e-7, 1e21, 5e-324, 2**53, 1152921504606847000, True, [], {}, [None]),
        '"\\/\b\n\x00\x1f\x7f\u2028é\U0001f600',
        {"10": 1, "9": 2, "\uffff": 3, "\U0001f600": 4, "": 5, "B": 6, "a": {"__proto__": 7}},
        [it for it in floats if abs(it) < float("inf")],
    ]
    command = ["node", "--input-type=module", "--eval", ENQUEUE_IN_TYPESCRIPT]
    ids = subprocess.check_output(
        command, input=json.dumps(values), text=True, cwd=Path(__file__).parents[2] / "typescript"
    )

    app, index = release(unique=True)
    for value, job_id in zip(values, ids.split(), strict=True):
        assert key_of(app, index.enqueue(value)) == key_of(app, app.job(job_id)), value


def test_schedule_has_a_key_only_while_unique(release, mortarmq_client):
    def scheduled_key(**options):
        app, _ = release(cron="@yearly", cron_arguments={"value": 1}, **options)
        deploy(app)
        return key_of(app, app.job(mortarmq_client.run_schedule("index", "task").id))

    assert scheduled_key() is None
    app, index = release(unique=True)
    assert scheduled_key(unique=True) == key_of(app, index.enqueue(1))
    assert scheduled_key() is None


def test_schedule_without_the_header_becomes_unique(release):
    app, index = release(unique=True, cron="@yearly")
    app.client.set_schedule("index", "task", {}, cron="@yearly", key=key_of(app, index.enqueue()))
    deploy(app)

    app.client.run_schedule("index", "task")
    assert app.drain() == 1


@pytest.mark.parametrize("keep_latest", [False, True])
def test_removed_option_drops_no_job(release, caplog, keep_latest):
    release(unique=True)[1].options(unique_key="tenant").enqueue()
    app, index = release()
    app.client.update_group("index", keep_latest=keep_latest)
    for _ in range(2):
        index.options(key="tenant").enqueue()

    assert app.drain() == 3
    assert app.client.get_group("index")["settings"]["keep_latest"] == keep_latest
    assert ("keep_latest=false" in caplog.text) == keep_latest


@pytest.mark.parametrize("fair", [True, False])
def test_added_option_spares_earlier_jobs(release, fair):
    _, old = release(fair=fair)
    app, new = release(unique=True)
    both = [old.options(key="tenant"), new.options(unique_key="tenant")]
    jobs = [task.options(delay=3600).enqueue(value) for value, task in enumerate(both * 3)]

    assert app.drain(skip_delays=True) == 4
    assert [job.result(0) for job in jobs] == [0, 5, 2, 5, 4, 5]
    assert not app.client.get_group("index")["settings"]["keep_latest"]


def test_result_waits_for_successors_within_one_timeout(release, serve):
    app, index = release(debounce=3600)
    first = index.enqueue()
    later = app.task(lambda: index.enqueue().id, name="later")
    last = later.options(delay=1.5).enqueue()
    serve(app)

    started_at = time.monotonic()
    with pytest.raises(TimeoutError, match="still delayed"):
        first.result(2)
    assert 2 <= time.monotonic() - started_at < 3.4

    app.job(last.result(30)).cancel()
    with pytest.raises(JobFailedError, match="is canceled"):
        first.result(30)


@pytest.mark.timeout(150)
def test_long_chain_is_read_once(release, monkeypatch):
    app, _ = release(unique=True)
    deploy(app)
    options = {"key": "k", "headers": {"mortarmq-unique": "index"}}
    batches = [[Outgoing({"value": n}, **options) for n in range(start, start + 600)] for start in (0, 600)]
    jobs = [app.job(it.id) for batch in batches for it in app.client.publish_batch("index", batch)]
    until(lambda: app.client.get_group("index")["depth"] == 1)
    app.drain()

    requests = []
    send = Client._send
    monkeypatch.setattr(Client, "_send", lambda client, request: requests.append(request) or send(client, request))
    assert jobs[0].result(100) == 1199
    assert len(requests) < len(jobs) / 10

    requests.clear()
    assert {job.result(100) for job in jobs} == {1199}
    assert len(requests) == len(jobs)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"unique": "value"}, "True or False"),
        ({"ordered": True, "max_priority": 1}, "ordered cannot be combined with max_priority"),
        ({"max_leases_per_key": 1, "max_priority": 1}, "max_leases_per_key cannot be combined with max_priority"),
        ({"key_interval": 1, "max_priority": 1}, "key_interval cannot be combined with max_priority"),
        ({"debounce": 0}, "above 0"),
        ({"debounce": True}, "number of seconds"),
        ({"debounce": 1, "unique": False}, "unique=False"),
        ({"debounce": 1, "cron": "@daily"}, "cannot delay"),
        ({"unique": True, "fair": False}, "fair=False"),
        ({"key_interval": 1, "fair": False}, "fair=False"),
        ({"unique": True, "max_leases_per_key": 2}, "no effect"),
    ],
)
def test_conflicting_options(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        App().task(lambda: None, name="index", **options)


def test_conflicting_options_of_a_job():
    index = App().task(lambda: None, name="index", debounce=1)
    with pytest.raises(TypeError, match="omit delay"):
        index.options(delay=0)
    with pytest.raises(ValueError, match="empty key"):
        index.options(unique_key="")
    with pytest.raises(TypeError, match="unique_key must be a str"):
        index.options(unique_key=0)


def test_ordered_job_needs_a_key(release):
    app, index = release(ordered=True)
    for call in (index.enqueue, index.options(key="").enqueue, lambda: index.enqueue_many([1])):
        with pytest.raises(TypeError, match=r"options\(key="):
            call()

    app.task(lambda: index.follow_up(), name="parent").enqueue()
    with pytest.raises(TypeError, match=r"options\(key="):
        app.drain()
    assert index.enqueued() == []


def test_jobs_of_an_ordered_schedule_share_a_key(release):
    app, _ = release(ordered=True, cron="@yearly")
    deploy(app)
    assert key_of(app, app.job(app.client.run_schedule("index", "task").id)) == "schedule"
