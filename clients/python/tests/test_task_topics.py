"""The topic, settings and schedule of a task, and the grants that they need."""

import logging
from contextlib import ExitStack

import pytest

from harness import until
from harness.nodes import token, token_entry
from mortarmq import Client, ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from mortarmq.tasks import App, TaskWorker
from mortarmq.testing import Broker


@pytest.fixture(autouse=True)
def log_changes(caplog):
    caplog.set_level(logging.INFO, "mortarmq")


def declare(client, **options):
    """One release of a program with the task `mail`."""
    app = App(client, name=None)
    return app, app.task(lambda to="all": to, name="mail", **options)


def start_and_stop(app):
    worker = TaskWorker(app)
    worker.stop()
    worker.run()


def test_enqueue_creates_the_topic_and_changes_none(mortarmq_client):
    options = {"max_priority": 3, "backoff": 0.5, "max_backoff": 9, "lease": 5, "max_leases": 2}
    declare(mortarmq_client, rate_limit=10, rate_interval=60, max_attempts=7, **options)[1].enqueue()
    declare(mortarmq_client, rate_limit=20, cron="@daily")[1].enqueue()

    topic = mortarmq_client.get_topic("mail")
    assert (topic["preset"], topic["max_priority"], mortarmq_client.schedules()) == ("jobs", 3, [])
    assert mortarmq_client.get_group("mail")["settings"].items() >= {
        ("rate_limit", 10),
        ("rate_interval_ms", 60_000),
        ("max_attempts", 7),
        ("retry_backoff_base_ms", 500),
        ("retry_backoff_max_ms", 9000),
        ("lease_ms", 5000),
        ("max_leases", 2),
    }


def test_worker_applies_and_logs_only_named_settings(mortarmq_client, caplog):
    start_and_stop(declare(mortarmq_client, rate_limit=10)[0])
    mortarmq_client.update_group("mail", max_attempts=3, max_leases=4)
    for _ in range(2):
        start_and_stop(declare(mortarmq_client, rate_limit=20, max_attempts=9)[0])

    settings = mortarmq_client.get_group("mail")["settings"]
    assert (settings["rate_limit"], settings["max_attempts"], settings["max_leases"]) == (20, 9, 4)
    assert [it for it in caplog.messages if "changed" in it] == [
        "mail: changed max_attempts from 3 to 9",
        "mail: changed rate_limit from 10 to 20",
    ]


def test_cron_is_set_once_and_deleted_with_its_option(mortarmq_client, caplog):
    for _ in range(2):
        start_and_stop(declare(mortarmq_client, cron="@yearly", time_zone="Asia/Tokyo", cron_arguments={"to": "é"})[0])
    assert caplog.text.count('set its schedule to "@yearly" in Asia/Tokyo') == 1

    app, _ = declare(mortarmq_client)
    job = app.job(mortarmq_client.run_schedule("mail", "task").id)
    app.drain()
    assert job.result() == "é"

    mortarmq_client.set_schedule("mail", "manual", {}, cron="@yearly")
    start_and_stop(app)
    assert [it["name"] for it in mortarmq_client.schedules()] == ["manual"]
    assert "deleted its schedule" in caplog.text


def test_cron_runs_the_task(app, serve):
    runs = []
    app.task(lambda: runs.append(1), name="tick", cron="* * * * * *")
    serve()
    until(lambda: runs)


def test_topic_of_another_preset_is_refused(mortarmq_client):
    mortarmq_client.create_topic("mail")
    foreign = mortarmq_client.publish("mail", {})
    app, mail = declare(mortarmq_client)
    with pytest.raises(ConflictError, match="has the preset standard.*another name"):
        mail.enqueue()
    for use in (app.drain, lambda: start_and_stop(app)):
        with pytest.raises(ConflictError, match="has another preset than jobs.*another name"):
            use()
    assert [it.id for it in mortarmq_client.peek("mail", partition=foreign.partition)] == [foreign.id]


def test_existing_topic_that_differs(mortarmq_client):
    declare(mortarmq_client)[1].enqueue()

    app, mail = declare(mortarmq_client, max_priority=2)
    mail.enqueue()
    for use in (mail.options(priority=1).enqueue, TaskWorker(app).run):
        with pytest.raises(ConflictError, match="max_priority=0, not 2"):
            use()


def test_enqueue_accepts_the_priorities_of_the_topic(mortarmq_client):
    declare(mortarmq_client, max_priority=1)[1].enqueue()
    mail = declare(mortarmq_client, max_priority=2)[1]
    mail.options(priority=1).enqueue()
    with pytest.raises(ConflictError, match="max_priority=1, not 2"):
        mail.options(priority=2).enqueue()

    mortarmq_client.delete_topic("mail")
    mail.options(priority=2).enqueue()


def test_invalid_setting_names_its_task(mortarmq_client):
    with pytest.raises(InvalidRequestError, match="options of the task mail"):
        declare(mortarmq_client, max_attempts=5000)[1].enqueue()


def test_deleted_topic_is_created_again(app, serve):
    @app.task(max_attempts=7, cron="@yearly")
    def suicidal(deletes: bool = False) -> str:
        if deletes:
            app.client.delete_topic("suicidal")
        return "done"

    suicidal.enqueue()
    app.client.delete_topic("suicidal")
    lost = suicidal.enqueue(deletes=True)
    run = serve()
    with pytest.raises(NotFoundError):
        lost.result(30)

    until(app.client.schedules)
    assert app.client.get_topic("suicidal")["settings"]["max_attempts"] == 7
    assert suicidal.enqueue().result(30) == "done"
    assert not run.done()


@pytest.fixture
def clients():
    """Clients of a broker with credentials, by the name of their only grant."""
    grants = {"admin": [], "produce": ["*"], "consume": ["*"], "create": ["*"]}
    tokens = [token_entry(name, **{name: patterns}) for name, patterns in grants.items()]
    with Broker(tokens=tokens) as broker, ExitStack() as stack:
        yield {name: stack.enter_context(Client(broker.url, token=token(name))) for name in grants}


def test_least_grants_suffice_once_the_topic_exists(clients):
    _, mail = declare(clients["produce"], rate_limit=5)
    with pytest.raises(ForbiddenError, match="topics create mail --preset jobs --set rate_limit=5"):
        mail.enqueue()

    clients["admin"].create_topic("mail", preset="jobs", rate_limit=5)
    job = mail.enqueue("ada")
    with pytest.raises(ForbiddenError, match="needs the grant `read`"):
        list(mail.list_jobs())
    worker, _ = declare(clients["consume"], rate_limit=5)
    worker.drain()
    assert job.result() == "ada"
    with pytest.raises(ForbiddenError, match="may not read its result"):
        App(clients["create"], name=None).job(job.id).result()


def test_worker_reports_what_it_may_not_change(clients, caplog):
    clients["admin"].create_topic("mail", preset="jobs")
    start_and_stop(declare(clients["consume"], backoff=5, cron="@daily")[0])

    settings, schedule = (it.message for it in caplog.records if it.levelname == "ERROR")
    assert "runs without its settings (retry_backoff_base_ms is " in settings
    assert "its schedule differs" in schedule


def assert_serves_only_other(serve, app, producer):
    """`app` has the task `mail`, whose job comes first."""
    app.task(lambda: None, name="other")
    held = producer.publish("mail", {})
    run = serve(app, concurrency=1)
    for _ in range(3):
        assert producer.job(producer.publish("other", {}), wait=30)["state_name"] == "done"
    assert producer.job(held)["state_name"] == "pending"
    return run, held


def test_task_is_not_served_without_the_grant_for_its_limits(clients, serve, caplog):
    for name in ("mail", "other"):
        clients["admin"].create_topic(name, preset="jobs")
    app, _ = declare(clients["consume"], backoff=5, max_leases=1)
    with pytest.raises(ForbiddenError, match="cannot apply the limits of the task mail.*`create`"):
        start_and_stop(app)

    run, _ = assert_serves_only_other(serve, app, clients["admin"])
    run.stop()
    run.result()
    assert "mail: is not served" in caplog.text
    with pytest.raises(ForbiddenError, match="cannot apply the limits"):
        app.drain()


def test_unique_needs_no_ownership(clients):
    clients["admin"].create_topic("mail", preset="jobs")
    for _ in range(2):
        declare(clients["produce"], unique=True)[1].enqueue()
    assert declare(clients["consume"], unique=True)[0].drain() == 1


def test_invalid_cron_names_its_task(mortarmq_client):
    with pytest.raises(InvalidRequestError, match="the task mail: invalid cron expression"):
        start_and_stop(declare(mortarmq_client, cron="61 * * * *")[0])


@pytest.mark.parametrize("options", [{"urls": "http://broker.invalid"}, {"token": "t"}, {"auth": ("ada", "secret")}])
def test_app_needs_a_name_for_a_shared_broker(options):
    client = Client(**{"urls": "http://localhost:1"} | options)
    app = App(client)
    mail = app.task(lambda: 1, name="mail")
    assert mail() == 1
    for use in (mail.enqueue, mail.enqueue, app.drain, TaskWorker(app).run):
        with pytest.raises(RuntimeError, match=r"`App\(name=None\)` to keep.*leaves waiting jobs behind"):
            use()

    assert App(client, name=None).client is App(client, name="shop").client is client


def test_app_needs_no_name_for_a_local_broker():
    client = Client("http://localhost:1,http://127.0.0.2:1,http://[::1]:1", token="")
    assert App(client).client is client
