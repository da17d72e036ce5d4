"""Middleware, provided values, and the hooks of a worker."""

# ruff: noqa: B008

import asyncio
import decimal
import functools
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass

import flask
import psycopg
import pytest
import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sqlalchemy import NullPool, create_engine, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from mortarmq import Client, Publish
from mortarmq.otel import OpenTelemetry
from mortarmq.tasks import App, Reject, RunningJob, TaskWorker, current_job, provide, step


def session(job: RunningJob) -> Iterator[str]:
    yield f"session of {job.task}"


def recorder(events, name):
    def middleware(job):
        events.append(f"enter {name}")
        try:
            yield name
        except BaseException as error:
            events.append(f"{name} saw {type(error).__name__}")
            raise
        events.append(f"leave {name}")

    return middleware


def test_first_registered_is_outermost_and_runs_once(app):
    events = []
    outer, own = app.middleware(recorder(events, "outer")), recorder(events, "own")
    app.middleware(recorder(events, "inner"))

    @app.task
    def work(first: str = provide(own), second: str = provide(outer), third: str = provide(own)) -> None:
        events.append((first, second, third))

    work.enqueue()
    app.drain(raise_errors=True)
    entered, left = ["enter outer", "enter inner", "enter own"], ["leave own", "leave inner", "leave outer"]
    assert events == [*entered, ("own", "outer", "own"), *left]


def test_middleware_sees_the_job_in_its_thread_and_context(app, serve):
    seen, tenant = [], ContextVar("tenant")

    @app.middleware
    def note(job):
        seen.append(job)
        tenant.set(threading.current_thread())
        yield

    @app.task(max_attempts=2, backoff=0)
    def charge(order: int) -> bool:
        return 1 / (current_job().attempt - 1) and tenant.get() is threading.current_thread()

    job = charge.enqueue(7)
    serve()
    assert job.result(30) is True
    assert seen == [RunningJob("charge", job.id, attempt, attempt == 2, {"order": 7}) for attempt in (1, 2)]


@pytest.mark.parametrize(("payload", "error"), [({"wrong": 1}, "TypeError"), ("{", "JSONDecodeError")])
def test_middleware_surrounds_a_message_that_cannot_be_decoded(app, payload, error):
    events = []
    app.middleware(recorder(events, "it"))
    app.task(lambda: None, name="strict")
    app.drain(raise_errors=False)
    app.client.publish("strict", payload)
    app.drain(raise_errors=False)
    assert events == ["enter it", f"it saw {error}"]


def test_middleware_sees_the_failure_of_a_function_that_returns(app):
    events = []
    app.middleware(recorder(events, "it"))

    @app.task
    def swallow() -> None:
        with suppress(Exception):
            current_job().postpone(3600)

    swallow.enqueue()
    app.drain()
    assert events == ["enter it", "it saw Postpone"]


def test_middleware_decides_the_outcome(app):
    def forgive(job):
        with suppress(ZeroDivisionError):
            yield

    def fail_to_commit(job):
        yield
        raise ConnectionError("no commit")

    def skip(job):
        yield from ()

    def enqueue(middleware, divisor):
        return app.task(lambda _=provide(middleware): 1 / divisor, name=middleware.__name__).enqueue()

    forgiven, failed, skipped = enqueue(forgive, 0), enqueue(fail_to_commit, 1), enqueue(skip, 1)
    app.drain(raise_errors=False)
    assert forgiven.result(0) is None
    assert failed.status()["last_error"].startswith("ConnectionError: no commit")
    assert "the middleware skip did not yield" in skipped.status()["last_error"]


def test_timeout_covers_middleware_which_cannot_swallow_it(app):
    @app.middleware
    async def slow(job):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(30)
        with suppress(Exception):
            yield

    @app.task(timeout=0.1)
    async def quick() -> None:
        calls.append(1)

    calls = []
    job = quick.enqueue()
    app.drain(raise_errors=False)
    assert job.status()["last_error"].startswith("HandlerTimeoutError")
    assert not calls


@dataclass(frozen=True)
class Declined(Reject):
    code: int


@pytest.mark.parametrize("error", [Declined(51), StopAsyncIteration(), RuntimeError()], ids=repr)
@pytest.mark.parametrize("is_async", [False, True])
def test_middleware_passes_any_exception_on(app, error, is_async):
    async def connection(job):
        yield

    def charge(_: object = provide(session)) -> None:
        raise error

    async def charge_async(_: object = provide(connection)) -> None:
        raise error

    app.task(charge_async if is_async else charge).enqueue()
    with pytest.raises(type(error)) as raised:
        app.drain(raise_errors=True)
    assert raised.value is error


@pytest.mark.parametrize("divisor", [0, 1])
def test_middleware_that_yields_twice_is_named(app, divisor):
    @app.middleware
    def repeat(job):
        with suppress(ZeroDivisionError):
            yield
        yield

    app.task(lambda: 1 / divisor, name="work").enqueue()
    with pytest.raises(RuntimeError, match="the middleware repeat yielded twice"):
        app.drain(raise_errors=True)


def test_async_task_takes_both_kinds(app):
    async def connection(job):
        yield asyncio.current_task()

    @app.task
    async def work(db: str = provide(session), link: object = provide(connection)) -> list[object]:
        return [db, link is asyncio.current_task()]

    job = work.enqueue()
    app.drain(raise_errors=True)
    assert job.result(0) == ["session of work", True]


def test_provided_parameter_is_no_argument(app):
    @app.task(unique=True, max_attempts=1)
    def charge(order: int, db: "OnlyForTheTypeChecker" = provide(session), **more: str) -> str:  # noqa: F821, UP037
        return db

    for call in (lambda: charge.enqueue(1, "db"), lambda: charge.enqueue(1, db="db")):
        with pytest.raises(TypeError, match="middleware provides db"):
            call()
    with pytest.raises(TypeError, match="a direct call runs no middleware, so it must pass db"):
        charge(1)
    assert charge(1, "own") == "own"

    job = charge.enqueue(1)
    assert charge.enqueued() == [{"order": 1}]
    forged = app.job(app.client.publish("charge", {"order": 2, "db": "forged"}).id)
    app.drain(raise_errors=False)
    assert job.result(0) == "session of charge"
    assert "middleware provides db" in forged.status()["last_error"]


def test_mistakes_are_named():
    async def connection(job):
        yield

    app = App()
    app.middleware(connection)
    app.task(lambda: None, name="blocking")
    for use, text in [
        (lambda: app.middleware(lambda job: None), "must be a function that yields"),
        (lambda: provide(contextmanager(session)), "without `@contextmanager`"),
        (lambda: app.middleware(lambda: (yield)), r"must be a function of \(job\)"),
        (lambda: app.middleware(connection), "already has the middleware connection"),
        (lambda: app.task(lambda db=provide(connection): None, name="a"), "must be `async`"),
        (lambda: TaskWorker(app), "cannot surround the blocking task blocking; .* `provide`"),
        (app.drain, "cannot surround the blocking task"),
        (lambda: app.on_start(lambda worker: None), r"on_start must be a function of \(\)"),
        (lambda: app.on_stop(lambda: (yield)), "on_stop cannot be a generator"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            use()


def test_span_surrounds_middleware_and_is_the_parent_of_the_output(mortarmq_broker):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    current = []
    with closing(App(Client(tracing=OpenTelemetry(provider)))) as app:

        @app.middleware
        def note(job):
            current.append(trace.get_current_span().name)
            yield

        third = app.task(lambda: None, name="third")
        app.task(lambda: third.follow_up(), name="second")
        app.task(lambda: Publish("second", [{}]), name="first").enqueue()
        app.drain(raise_errors=True)

    spans = {span.name: span for span in exporter.get_finished_spans()}
    assert current == ["process first", "process second", "process third"]
    for parent, child in [
        ("send first", "process first"),
        ("process first", "send second"),
        ("send second", "process second"),
        ("process second", "send third"),
        ("process second", "process third"),
    ]:
        assert spans[child].parent.span_id == spans[parent].context.span_id, child


@pytest.mark.parametrize("runner", ["drain", "adrain", "worker"])
def test_hooks_surround_the_jobs_on_their_event_loop(app, serve, runner, caplog):
    events, loops, pool = [], set(), ContextVar("pool")

    async def note(event):
        loops.add(asyncio.get_running_loop())
        events.append(event)

    @app.task
    async def work() -> None:
        await note(f"job with {pool.get()}")

    app.on_start(lambda: pool.set("the pool"))
    app.on_start(lambda: note("start"))
    app.on_stop(lambda: note("first stop"))
    app.on_stop(lambda: 1 / 0)
    app.on_stop(lambda: events.append("last stop"))

    job = work.enqueue()
    if runner == "worker":
        run = serve()
        job.result(30)
        run.stop()
        run.result()
    else:
        assert (app.drain() if runner == "drain" else asyncio.run(app.adrain())) == 1

    assert (events, len(loops)) == (["start", "job with the pool", "last stop", "first stop"], 1)
    assert "the on_stop hook <lambda> failed: ZeroDivisionError" in caplog.text


def test_failing_start_hook_fails_the_start(app):
    stops = []
    job = app.task(lambda: None, name="work").enqueue()
    app.on_stop(lambda: stops.append(1))

    @app.on_start
    async def connect():
        raise ConnectionError("no database")

    for run in (app.drain, TaskWorker(app).run):
        with pytest.raises(ConnectionError, match="no database"):
            run()
    assert (job.status()["state_name"], stops) == ("pending", [])


def test_late_registration_is_refused(app):
    work = app.task(lambda: None, name="work")

    @app.on_start
    def register():
        for decorate, function in [(app.middleware, session), (app.on_dead, print), (work.on_dead, print)]:
            with pytest.raises(RuntimeError, match="would have no effect on the running worker"):
                decorate(function)
        # A job may import a module only to enqueue its task.
        app.task(lambda: None, name="lazy").on_dead(print)

    app.drain()
    app.on_dead(print)


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_job_that_blocks_the_event_loop_does_not_hang_the_stop(app, serve, caplog, is_wrapped):
    started, released = threading.Event(), threading.Event()

    @app.task
    async def block() -> None:
        started.set()
        released.wait(30)

    async def close() -> None: ...

    app.on_stop(functools.wraps(close)(lambda: close()) if is_wrapped else close)
    block.enqueue()
    run = serve(grace=0.2)
    assert started.wait(30)
    run.stop()
    run.result(20)
    released.set()
    assert "the on_stop hook close cannot run" in caplog.text


@pytest.mark.parametrize("kind", ["on_start", "on_stop"])
def test_async_hook_that_hangs_does_not_hang_the_stop(app, serve, caplog, kind):
    started, canceled = threading.Event(), threading.Event()
    app.task(lambda: None, name="work")
    app.on_start(lambda: started.set())

    async def hang():
        try:
            await asyncio.sleep(30)
        except asyncio.CancelledError:
            canceled.set()

    getattr(app, kind)(hang)
    run = serve(grace=0)
    assert started.wait(30)
    run.stop()
    assert (run.result(20), canceled.wait(30)) == (None, True)
    assert caplog.messages == [f"the {kind} hook hang has not ended after 5 s, so the worker stops without it"]


def test_canceled_stop_hook_holds_up_no_other(app, caplog):
    stops = []
    app.task(lambda: None, name="work")
    app.on_stop(lambda: stops.append(1))

    @app.on_stop
    async def await_canceled_task():
        task = asyncio.create_task(asyncio.sleep(30))
        task.cancel()
        await task

    app.drain()
    assert (stops, "await_canceled_task failed" in caplog.text) == ([1], True)


def test_jobs_share_nothing_from_the_context_of_the_import(app):
    seen, barrier = {}, threading.Barrier(2, timeout=30)
    web = flask.Flask("shop")

    @app.task
    def look(user: str) -> None:
        sentry_sdk.set_tag("user", user)
        if user == "anna":
            decimal.getcontext().prec = 2
        barrier.wait()
        seen[user] = flask.has_app_context(), decimal.getcontext().prec, sentry_sdk.get_isolation_scope()
        barrier.wait()
        worker.stop()

    def run_after_import():
        web.app_context().push()
        sentry_sdk.get_isolation_scope()
        decimal.setcontext(decimal.Context(prec=50))
        worker.run()

    worker = TaskWorker(app)
    look.enqueue_many(["anna", "ben"])
    Context().run(run_after_import)
    assert (seen["anna"][:2], seen["ben"][:2]) == ((False, 2), (False, 50))
    assert seen["anna"][2] is not seen["ben"][2]


def test_start_hook_cannot_leave_a_context_of_flask(app):
    job = app.task(lambda: None, name="work").enqueue()
    web = flask.Flask("shop")
    app.on_start(lambda: web.app_context().push())

    with pytest.raises(RuntimeError, match="all jobs would share its database session"):
        app.drain()
    assert job.status()["state_name"] == "pending"


def test_drain_passes_on_the_flask_context_of_its_test(app):
    job = app.task(lambda: flask.current_app.name, name="work").enqueue()
    app.on_start(lambda: None)
    with flask.Flask("shop").app_context():
        app.drain()
    assert job.result(0) == "shop"


@pytest.mark.parametrize("scope", [sentry_sdk.get_isolation_scope, sentry_sdk.get_current_scope])
def test_each_job_forks_the_sentry_scope_of_a_start_hook(app, scope):
    app.on_start(lambda: scope().set_tag("site", "shop"))

    @app.task
    def tag(user: str) -> list[str]:
        scope().set_tag(user, True)
        return sorted(scope()._tags)

    jobs = tag.enqueue_many(["anna", "ben"])
    Context().run(app.drain)
    assert [job.result(0) for job in jobs] == [["anna", "site"], ["ben", "site"]]


def test_inherited_context_shows_no_job_that_has_ended(app):
    """On free-threaded Python, the thread of a pool keeps the context of the job that has started it."""
    contexts = []
    job = app.task(lambda: contexts.append(copy_context()) or current_job().id, name="start").enqueue()
    app.drain()
    assert (job.result(0), contexts[0].run(current_job).id) == (job.id, None)


@pytest.fixture(params=["sqlalchemy", "sqlite3"])
def transaction(request):
    """A middleware that provides an open transaction."""

    def session(job):
        with create_engine("sqlite://", poolclass=NullPool).connect() as link, Session(link) as db, db.begin():
            yield db

    def connection(job):
        with closing(sqlite3.connect(":memory:")) as db, db:
            db.execute("BEGIN")
            yield db

    return session if request.param == "sqlalchemy" else connection


def test_enqueue_in_a_provided_transaction_is_refused(app, transaction):
    mail = app.task(lambda number: None, name="mail")
    helper = app.task(lambda: mail.enqueue(1), name="helper")

    @app.task
    def charge(db: object = provide(transaction)) -> None:
        for call in (helper, lambda: mail.enqueue_many([1]), lambda: asyncio.run(mail.aenqueue(1))):
            with pytest.raises(RuntimeError, match="follow_up.*connection=.*immediate=True"):
                call()
        assert mail.enqueued() == []

    charge.enqueue()
    assert app.drain() == 1


def test_enqueue_after_the_commit_or_on_purpose_is_sent(app, transaction):
    mail = app.task(lambda number: None, name="mail")
    immediate = mail.options(immediate=True)

    @app.task
    def charge(db: object = provide(transaction)) -> None:
        immediate.enqueue(1)
        immediate.enqueue_many([2])
        for misuse in (immediate.follow_up, lambda _: immediate.options(connection=db)):
            with pytest.raises(TypeError, match="immediate"):
                misuse(0)
        db.commit()
        mail.enqueue(3)
        assert mail.enqueued() == [{"number": 1}, {"number": 2}, {"number": 3}]

    charge.enqueue()
    assert app.drain() == 4


ENGINE = create_engine("sqlite://", poolclass=NullPool)
SQLALCHEMY = {
    "session": lambda: Session(ENGINE),
    "scoped_session": lambda: scoped_session(sessionmaker(ENGINE)),
    "connection": ENGINE.connect,
}
DRIVERS = {"sqlite3": lambda: sqlite3.connect(":memory:"), "psycopg": psycopg.connect}
EXPLICIT = {
    "isolation_level": lambda: sqlite3.connect(":memory:", isolation_level=None),
    "sqlite3": lambda: sqlite3.connect(":memory:", autocommit=True),
    "psycopg": lambda: psycopg.connect(autocommit=True),
    "session": lambda: Session(ENGINE, autobegin=False),
}


def each(connectors):
    return pytest.mark.parametrize("connect", connectors.values(), ids=connectors)


def providing(connect):
    def middleware(job):
        with closing(connect()) as db:
            yield db

    return middleware


def refused():
    return pytest.raises(RuntimeError, match="first statement.*follow_up.*connection=.*immediate=True")


@each(SQLALCHEMY | DRIVERS)
@pytest.mark.parametrize("is_step", [False, True])
def test_enqueue_before_a_lazy_begin_is_refused(app, connect, is_step):
    mail = app.task(lambda number: None, name="mail")

    def charge(db: object = provide(providing(connect))) -> None:
        with refused():
            mail.enqueue(0)
        mail.options(immediate=True).enqueue(1)
        assert mail.enqueued() == [{"number": 1}]

    app.task((lambda: step.run("charge", charge)) if is_step else charge, name="charge").enqueue()
    assert app.drain() == 2


@each(SQLALCHEMY)
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_enqueue_after_a_lazy_transaction_is_sent(app, connect, end):
    mail = app.task(lambda: None, name="mail")

    def shared(job):
        yield db

    @app.task
    def charge(db: object = provide(shared)) -> None:
        with refused():
            mail.enqueue()
        db.execute(select(1))
        getattr(db, end)()
        mail.enqueue()

    with closing(connect()) as db:
        charge.enqueue()
        charge.enqueue()
        assert app.drain() == 4


@each(DRIVERS)
def test_middleware_can_enqueue_after_its_commit(app, connect):
    mail = app.task(lambda: None, name="mail")

    def connection(job):
        with closing(connect()) as db:
            yield db
            db.commit()
            mail.enqueue()

    app.task(lambda db=provide(connection): None, name="charge").enqueue()
    assert app.drain() == 2


@each(EXPLICIT)
def test_enqueue_without_a_lazy_begin_is_sent(app, connect):
    mail = app.task(lambda: None, name="mail")
    app.task(lambda db=provide(providing(connect)): mail.enqueue().id, name="charge").enqueue()
    assert app.drain() == 2


def test_commit_in_a_step_allows_only_the_enqueues_of_that_step(app):
    """A resume skips the commit, and must not be refused where the first run was not."""
    mail = app.task(lambda: None, name="mail")

    @app.task
    def charge(db: Session = provide(providing(SQLALCHEMY["session"]))) -> None:
        def book() -> None:
            db.commit()
            mail.enqueue()

        def notify() -> None:
            with refused():
                mail.enqueue()

        step.run("book", book)
        step.run("notify", notify)
        notify()

    charge.enqueue()
    assert app.drain() == 2


@pytest.mark.parametrize("kind", ["session", "connection", "psycopg"])
def test_async_enqueue_before_a_lazy_begin_is_refused(app, kind):
    mail = app.task(lambda: None, name="mail")
    engine = create_async_engine("postgresql+psycopg://", poolclass=NullPool)

    async def connection(job):
        others = {"session": AsyncSession(engine), "connection": engine.connect()}
        async with others.get(kind) or await psycopg.AsyncConnection.connect() as db:
            yield db

    @app.task
    async def charge(db: object = provide(connection)) -> None:
        with refused():
            await mail.aenqueue()
        if kind != "psycopg":
            await db.execute(select(1))
            await db.commit()
            await mail.aenqueue()

    async def main():
        await charge.aenqueue()
        assert await app.adrain() == (1 if kind == "psycopg" else 2)
        await app.aclose()

    asyncio.run(main())


def test_provided_model_is_no_transaction(app):
    class Model(DeclarativeBase):
        pass

    class User(Model):
        __tablename__ = "users"
        id: Mapped[int] = mapped_column(primary_key=True)
        is_active: Mapped[bool]

    def current_user(job):
        yield User(is_active=True)

    mail = app.task(lambda: None, name="mail")
    app.task(lambda user=provide(current_user): step.run("mail", lambda: mail.enqueue().id), name="greet").enqueue()
    assert app.drain() == 2


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_provided_transaction_object_is_seen(app, kind):
    def transaction(job):
        with SQLALCHEMY[kind]() as db, db.begin() as begun:
            yield begun

    mail = app.task(lambda: None, name="mail")
    app.task(lambda db=provide(transaction): mail.enqueue(), name="charge").enqueue()
    with pytest.raises(RuntimeError, match="has a transaction open"):
        app.drain()


@pytest.mark.parametrize("statement", ["BEGIN", "SELECT 1"])
def test_connection_in_a_provided_tuple_is_seen(app, statement):
    def connection(job):
        with closing(sqlite3.connect(":memory:")) as db:
            db.execute(statement)
            yield db, "anna"

    mail = app.task(lambda: None, name="mail")
    app.task(lambda both=provide(connection): mail.enqueue().id, name="charge").enqueue()
    with pytest.raises(RuntimeError, match="would run even after its rollback"):
        app.drain()
