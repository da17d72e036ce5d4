"""Remote tasks, whose workers have another app. tests/clients/test_two_languages.py has those of TypeScript."""

import asyncio
import json
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import UUID

import pytest
from pydantic import BaseModel

from mortarmq import Client, InvalidRequestError, UnreachableError
from mortarmq.tasks import App, DirectoryStore, JobFailedError, TaskWorker, _remote, _topic, step
from mortarmq.tasks._signals import read_signal

UNSET = sentinel("UNSET")
SECRET = "Ada Lovelace"


@pytest.fixture
def create(mortarmq_broker):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(closing(App(**{"name": "docs"} | options)))


@pytest.fixture
def web(create):
    return create()


@pytest.fixture
def deploy(create):
    """Has a worker declare the task `ocr`, and returns its app and the task."""

    def deploy(app=None, **options):
        app = app or create()

        @app.task(**options)
        def ocr(page: object, language: str = "en") -> object:
            return page

        (worker := TaskWorker(app)).stop()
        worker.run()
        return app, ocr

    return deploy


@pytest.fixture
def no_caching(monkeypatch):
    monkeypatch.setattr(_remote, "TERMS_AGE_MAX", 0)
    monkeypatch.setattr(_topic, "_REFRESH_TIMEOUT", 120)


def remote_of(app, name="ocr"):
    @app.remote(name=name)
    def stub(page: object, language: str = "en", dpi: int | UNSET = UNSET) -> object: ...

    return stub


def messages(task, state="pending"):
    return [job.view["message"] for job in task.list_jobs(state)]


def test_jobs_wait_for_the_first_worker(web, deploy):
    ocr = remote_of(web)
    jobs = [ocr.enqueue(1), ocr.enqueue(1), *ocr.options(key="anna").enqueue_many([1, 1])]
    for option in ({"priority": 1}, {"unique_key": "a"}):
        with pytest.raises(TypeError, match="no worker has declared"):
            ocr.options(**option).enqueue(1)
    assert ocr.enqueued() == [{"page": 1, "language": "en"}] * 4

    workers, _ = deploy(unique=True, max_priority=3)
    jobs.append(ocr.options(priority=3, unique_key="anna").enqueue(1))
    assert (web.drain(), workers.drain()) == (0, 5)
    assert [job.result(0) for job in jobs] == [1] * 5


def test_worker_leaves_a_remote_alone(web, deploy):
    deploy(max_leases=1, cron="@yearly", cron_arguments={"page": 0})
    job = remote_of(web).enqueue(1)
    web.task(lambda: None, name="mail")

    assert (web.drain(), job.status()["state_name"]) == (0, "pending")
    assert web.client.get_topic("docs.ocr")["settings"]["max_leases"] == 1
    with pytest.raises(ValueError, match="ocr is remote"):
        TaskWorker(web, tasks=["ocr"])
    with pytest.raises(ValueError, match="already has a task"):
        web.task(lambda: None, name="ocr")


def test_remote_cannot_be_called(web):
    ocr = remote_of(web)
    parent = web.task(lambda: step.start("ocr", ocr, 1), name="parent")
    for call in (lambda: ocr(1), parent):
        with pytest.raises(TypeError, match="has no function here"):
            call()


def test_annotations_convert_the_result(create, deploy):
    workers, _ = deploy()
    web = create(name=None)

    @web.remote(name="docs.ocr")
    async def ocr(page: UUID) -> UUID: ...

    async def enqueue():
        job = await ocr.aenqueue(UUID(int=7))
        await web.aclose()
        return job

    job = asyncio.run(enqueue())
    assert [it.arguments for it in web.jobs()] == [{"page": UUID(int=7)}]
    assert (workers.drain(), job.result(0)) == (1, UUID(int=7))


@pytest.mark.parametrize("options", [{"unique": True}, {"debounce": 3600}, {"ordered": True}])
def test_every_path_stores_the_job_that_the_task_would(web, deploy, options):
    _, own = deploy(**options)
    ocr, given = remote_of(web), {"key": "anna"} if "ordered" in options else {}

    @web.task
    async def parent():
        await step.amap("children", ocr.options(**given), [1])
        ocr.options(**given).follow_up(1)

    # The remote's first use is as a child.
    parent.enqueue()
    web.drain()
    ocr.options(**given).enqueue(1)
    ocr.options(**given).enqueue_many([1])
    own.options(**given).enqueue(1)

    def traits(job):
        message = job.view["message"]
        kinds = [it["name"] for it in message["headers"] if it["name"] in ("mortarmq-unique", "mortarmq-distinct")]
        return message["key"], *kinds

    jobs = list(web.jobs(task=ocr))
    assert (len(jobs), len(set(map(traits, jobs)))) == (5, 1)
    assert bool(messages(ocr)) == ("debounce" not in options)


def test_options_that_the_task_refuses(web, deploy):
    deploy(ordered=True)
    ocr = remote_of(web)
    parent = web.task(lambda: ocr.follow_up(1), name="parent", max_attempts=1)
    job = parent.enqueue()
    web.drain(raise_errors=False)

    with pytest.raises(JobFailedError, match="needs a key"):
        job.result(0)
    with pytest.raises(TypeError, match="needs a key"):
        ocr.enqueue(1)
    with pytest.raises(TypeError, match="no effect without unique"):
        ocr.options(unique_key="a").enqueue(1)
    with pytest.raises(ValueError, match="max_priority, which is 0"):
        ocr.options(key="a", priority=1).enqueue(1)
    assert not ocr.enqueued()


def test_old_terms_are_read_again_or_kept_in_an_outage(web, deploy, no_caching, monkeypatch):
    ocr = remote_of(web)
    ocr.enqueue(1)
    deploy(unique=True)
    ocr.enqueue(2)

    def refuse_reads(client, request, send=Client._send):
        if request.method == "GET":
            raise UnreachableError("the broker is down")
        return send(client, request)

    with monkeypatch.context() as patch:
        patch.setattr(Client, "_send", refuse_reads)
        ocr.enqueue(3)
    assert {it["payload"]["page"]: "key" in it for it in messages(ocr)} == {1: False, 2: True, 3: True}


def test_sender_without_the_store_is_refused(create, web, deploy, tmp_path):
    store = DirectoryStore(tmp_path)
    workers, own = deploy(create(store=store, inline_bytes=0))
    job = own.enqueue(1)

    with pytest.raises(InvalidRequestError, match="`name` and the `store`"):
        remote_of(web).enqueue(SECRET)
    with pytest.raises(InvalidRequestError, match="`name` and the `store`"):
        remote_of(create(name=None, store=store), "docs.ocr").enqueue(SECRET)
    with pytest.raises(InvalidRequestError, match="`store` of the job's workers"):
        web.job(job.id).signal("address", SECRET)
    assert web.job(job.id).signal("go").accepted

    # The topic's limit is enough, so this app needs none of its own.
    sender = create(store=store)
    sent = remote_of(sender).enqueue(SECRET)
    assert sender.job(job.id).signal("address", SECRET) == (True, SECRET)
    assert web.client._run(read_signal(job.id, "default", "address"))["value"].keys() == {"$stored", "bytes"}
    assert SECRET not in json.dumps(messages(own))
    assert (workers.drain(), sent.result(0)) == (2, SECRET)


def test_topic_has_the_limit_of_the_remote_that_creates_it(create, web, tmp_path):
    job = remote_of(create(store=DirectoryStore(tmp_path), inline_bytes=0)).enqueue(1)
    with pytest.raises(InvalidRequestError, match="`store` of the job's workers"):
        web.job(job.id).signal("address", SECRET)

    remote_of(create(store=DirectoryStore(tmp_path)), "other").enqueue(1)
    assert web.client.get_topic("docs.other")["settings"].get("inline_bytes") is None, "its workers may have no store"


@dataclass
class Visit:
    times: set[datetime]


class Report(BaseModel):
    visits: dict[str, list[Visit]]


def test_naive_datetime_is_refused(web):
    @web.remote
    def book(at: datetime | None = None, report: Report | None = None, seats: dict[datetime, int] | None = None): ...

    def calls_with(time):
        report = Report(visits={"anna": [Visit({time})]})
        return [{"at": time}, {"at": time.isoformat()}, {"report": report}, {"seats": {time: 1}}]

    for arguments in calls_with(datetime(2030, 1, 2, 9)):
        with pytest.raises(TypeError, match=f"the argument {min(arguments)} .* add a time zone"):
            book.enqueue(**arguments)
    for arguments in calls_with(datetime(2030, 1, 2, 9, tzinfo=UTC)):
        book.enqueue(**arguments)
    assert len(book.enqueued()) == 4


def test_only_a_given_limit_undercuts_that_of_the_topic(create, deploy, tmp_path):
    workers, own = deploy()
    large = "x" * 100_000
    job = remote_of(create(store=DirectoryStore(tmp_path))).enqueue(large)
    assert (workers.drain(), job.result(0)) == (1, large)

    remote_of(create(store=DirectoryStore(tmp_path), inline_bytes=0)).enqueue(SECRET)
    assert "$stored" in messages(own)[0]["payload"]
