"""Jobs that are enqueued in the commit of another's ack."""

import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from mortarmq import Client, Publish, sqlite
from mortarmq.tasks import App, ResultUnavailableError, current_job
from mortarmq.testing import Broker


@pytest.fixture
def mail(app):
    @app.task(max_priority=2)
    def mail(users: list[int]) -> None: ...

    return mail


@pytest.mark.parametrize("is_async", [False, True])
def test_follow_ups_are_stored_once_with_the_result(app, mail, is_async):
    def order() -> str:
        users = [current_job().attempt]
        mail.options(delay=3600, priority=2).follow_up(users)
        users.append(0)
        assert current_job().attempt == 2
        return "done"

    async def order_async() -> str:
        return order()

    job = app.task(order_async if is_async else order).enqueue()
    assert (app.drain(raise_errors=False), mail.enqueued()) == (1, [])
    job.run_now()
    app.drain(raise_errors=True)
    assert (job.result(0), mail.enqueued()) == ("done", [{"users": [2]}])
    assert [it.view["message"]["priority"] for it in mail.list_jobs("delayed")] == [2]


def test_middleware_and_follow_ups_get_the_tags(app, mail):
    seen = []

    @app.middleware
    def record(job):
        seen.append(job.tags)
        yield

    tags = ["a"]
    order = app.task(lambda: mail.options(tags=("b",)).follow_up([1]), name="order").options(tags=tags)
    tags.append("later")
    order.enqueue()
    assert (app.drain(), seen) == (2, [["a"], ["a", "b"]])


def test_failing_middleware_drops_the_follow_ups(app, mail):
    @app.middleware
    def commit(job):
        yield
        raise ConnectionError

    app.task(lambda: mail.follow_up([1]), name="order").enqueue()
    assert (app.drain(raise_errors=False), mail.enqueued()) == (1, [])


def test_unstorable_result_keeps_the_follow_ups(app, mail):
    job = app.task(lambda: mail.follow_up([1]) or {1}, name="order").enqueue()
    assert app.drain() == 2
    with pytest.raises(ResultUnavailableError, match="not a JSON type"):
        job.result(0)


def test_follow_up_has_the_key_of_a_unique_task(app):
    reindex = app.task(lambda shop: None, name="reindex", debounce=3600)
    app.task(lambda: [reindex.follow_up(shop) for shop in (1, 1, 2)], name="order").enqueue()
    assert (app.drain(), app.drain(skip_delays=True)) == (1, 2)


def test_run_at_does_not_move_with_the_commit(app, mail):
    due = datetime.now(UTC) + timedelta(hours=1)
    app.task(lambda: mail.options(run_at=due).follow_up([1]) or time.sleep(1), name="order").enqueue()
    app.drain()
    (job,) = mail.list_jobs("delayed")
    assert abs(job.view["due_at_ms"] / 1000 - due.timestamp()) < 0.9


def test_missing_topic_is_created(app, mail, serve):
    order = app.task(lambda: mail.follow_up([1]), name="order")
    serve(tasks=["order"])
    for _ in range(2):
        order.enqueue().result(30)
        assert mail.enqueued() == [{"users": [1]}]
        app.client.delete_topic("mail")


def test_mistakes_fail_at_the_call(app, mail, tmp_path):
    @app.task
    @sqlite.idempotent(tmp_path / "db", scope="test", key=lambda: 1)
    def once(db) -> None:
        mail.follow_up([1])

    @app.task
    def order() -> None:
        for _ in range(1000):
            mail.options(delay=3600).follow_up([1])

        for call, text in [
            (lambda: mail.follow_up("all"), "the argument users is invalid"),
            (lambda: mail.follow_up([1]), "at most 1000 follow-ups"),
            (order.follow_up, "already has a follow-up of mail"),
            (lambda: mail.options(idempotency_key="k").follow_up([1]), "takes no idempotency_key"),
            (lambda: mail.options(connection=object()).follow_up([1]), "cannot be combined with connection"),
            (once, "an idempotent function is skipped"),
        ]:
            with pytest.raises((TypeError, ValueError, RuntimeError), match=text):
                call()

    order.enqueue()
    app.drain(raise_errors=True)
    assert len(mail.enqueued()) == 1000


def test_follow_up_of_another_app_needs_the_same_broker(app, mortarmq_broker):
    with Broker() as far, closing(App(Client(far.url))) as remote, closing(App(Client(mortarmq_broker.url))) as near:
        lost, kept = remote.task(lambda: None, name="lost"), near.task(lambda: None, name="kept")
        order = app.task(lambda is_far: (lost if is_far else kept).follow_up(), name="order")
        order.enqueue(False)
        assert (app.drain(raise_errors=True), kept.enqueued()) == (1, [{}])

        order.enqueue(True)
        with pytest.raises(ValueError, match="lost: its app has other nodes than this job's"):
            app.drain(raise_errors=True)


def test_follow_up_needs_a_job():
    mail = App().task(lambda: mail.follow_up(), name="mail")
    with pytest.raises(RuntimeError, match="only inside a job"):
        mail()


def test_follow_up_excludes_publish(app, mail):
    app.task(lambda: mail.follow_up([1]) or Publish("mail", []), name="order").enqueue()
    with pytest.raises(TypeError, match="cannot also return Publish"):
        app.drain(raise_errors=True)


def test_follow_ups_are_listed_in_a_repeatable_order(app, mail):
    app.task(lambda: [mail.options(delay=3600).follow_up([user]) for user in range(9)], name="order").enqueue()
    app.drain()
    assert mail.enqueued() == [{"users": [user]} for user in range(9)]
