"""The errors of steps, and steps beside transactions, as far as only Python has them."""

import asyncio
import atexit
import contextvars
import dataclasses
import json
import sqlite3
import subprocess
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from datetime import timedelta
from decimal import Decimal
from http import HTTPStatus
from io import BytesIO
from urllib.error import HTTPError

import httpx
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from mortarmq.tasks import provide, step

DAY = timedelta(days=1)
GeneratedError = type("NoSuchKey", (LookupError,), {"__module__": "generated.errors"})


@dataclasses.dataclass(frozen=True)
class Declined(Exception):
    code: int


def throw(error):
    raise error


def run_to_end(app, function, **options):
    job = app.task(function, name="parent", **{"max_attempts": 2} | options).enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    return job


@pytest.mark.parametrize(
    ("error", "attributes"),
    [
        (KeyError("name"), ["args"]),
        (StopIteration(3), ["value"]),
        (FileNotFoundError(2, "No such file", "a.csv"), ["errno", "filename"]),
        (Declined(402), ["code"]),
        (subprocess.CalledProcessError(1, ["ls"], b"\xff"), ["returncode", "cmd", "output"]),
        (KeyError({7: "bad"}, (1, 2)), ["args"]),
        (IntegrityError("INSERT", {7: ("a", {1})}, ValueError()), ["params"]),
        (json.JSONDecodeError("bad", "{", 1), ["pos"]),
        (httpx.ConnectError("refused", request=httpx.Request("GET", "http://localhost")), []),
        (IntegrityError("INSERT", {"id": object()}, ValueError("duplicate")), ["statement"]),
        (GeneratedError("gone"), ["args"]),
        (ExceptionGroup("both", [ValueError("a"), KeyError("b")]), ["message"]),
    ],
    ids=lambda it: type(it).__name__,
)
def test_a_resume_gets_the_class_text_and_attributes_of_an_error(app, error, attributes):
    seen = []

    def parent() -> None:
        try:
            step.run("fail", throw, error)
        except type(error) as caught:
            seen.append((caught is error, str(caught), [getattr(caught, it) for it in attributes]))
        step.sleep("nap", DAY)

    run_to_end(app, parent).result(0)
    expected = (str(error), [getattr(error, it) for it in attributes])
    assert seen == [(True, *expected), (False, *expected)]


def test_a_resume_gets_the_cause_and_the_errors_and_enums_in_attributes(app):
    error = IntegrityError("INSERT", {}, sqlite3.IntegrityError("UNIQUE"))
    error.__cause__, error.status = TimeoutError("late"), HTTPStatus.CONFLICT
    seen = []

    def parent() -> None:
        try:
            step.run("fail", throw, error)
        except IntegrityError as caught:
            seen.append([repr(it) for it in (caught.orig, caught.__cause__, caught.status)])
        step.sleep("nap", DAY)

    run_to_end(app, parent).result(0)
    assert seen == [["IntegrityError('UNIQUE')", "TimeoutError('late')", "<HTTPStatus.CONFLICT: 409>"]] * 2


def test_a_resume_gets_each_argument_of_an_error_or_refuses_its_use(app):
    error = LookupError("short", HTTPStatus.CONFLICT, TimeoutError("late"), (1, 2), Decimal(3))
    seen = []

    def parent() -> None:
        try:
            step.run("fail", throw, error)
        except LookupError as caught:
            seen.append((str(caught), len(caught.args), repr(caught.args[:4])))
            # A later step may save the error again, which is no use of its arguments.
            with suppress(LookupError):
                step.run(f"again-{len(seen)}", throw, caught)
            step.sleep("nap", DAY)
            seen.append("went on")
            bool(caught.args[4])

    status = run_to_end(app, parent).status()
    assert seen == [(str(error), 5, repr(error.args[:4]))] * 2 + ["went on"]
    assert "'fail' cannot be restored (its attribute args[4] was not saved" in status["last_error"]


@pytest.mark.parametrize(
    "use",
    [bool, str, len, lambda it: it == 1, lambda it: getattr(it, "status", None), lambda it: isinstance(it, int)],
)
@pytest.mark.parametrize("attribute", ["response", "params"], ids=["missing", "default of the class"])
def test_no_fallback_hides_an_attribute_that_was_not_saved(app, attribute, use):
    error = IntegrityError("INSERT", {"id": object()}, ValueError())
    error.response = [object()]

    def parent() -> None:
        try:
            step.run("fail", throw, error)
        except IntegrityError as caught:
            with suppress(Exception):
                use(getattr(caught, attribute, None))
        step.sleep("nap", DAY)

    status = run_to_end(app, parent).status()
    assert f"'fail' cannot be restored (its attribute {attribute}" in status["last_error"]


DECLINED = HTTPError("http://localhost", 402, "declined", {}, BytesIO())
# It warns at exit if its body is still open.
atexit.register(DECLINED.close)


@pytest.mark.parametrize(
    ("error", "attribute"),
    [
        (subprocess.CalledProcessError(1, "ls", bytes(100_000)), "output"),
        (IntegrityError("INSERT", {"id": object()}, ValueError()), "params"),
        (DECLINED, "read"),
    ],
    ids=["missing", "default of the class", "delegated"],
)
def test_an_attribute_that_was_not_saved_is_named(app, error, attribute):
    def parent() -> None:
        try:
            step.run("fail", throw, error)
        except type(error) as caught:
            bool(getattr(caught, attribute))
        step.sleep("nap", DAY)

    status = run_to_end(app, parent).status()
    assert status["attempts"] == 1
    assert f"'fail' cannot be restored (its attribute {attribute}" in status["last_error"]


def test_a_step_on_a_thread_is_saved_although_a_failure_has_canceled_it(app):
    calls, failures, has_begun = [], [ValueError()], threading.Event()

    def hotel():
        has_begun.set()
        time.sleep(0.2)
        calls.append("hotel")

    async def flight():
        await asyncio.to_thread(has_begun.wait)
        if failures:
            raise failures.pop()

    async def parent() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(step.arun("hotel", asyncio.to_thread, hotel))
            group.create_task(step.arun("flight", flight))

    run_to_end(app, parent).result(0)
    assert calls == ["hotel"]


def test_a_value_is_saved_although_its_step_is_canceled_while_it_waits_for_its_turn(app):
    runs, calls = [], []

    async def slow():
        calls.append(len(runs))
        if len(runs) == 1:
            await asyncio.sleep(0.5)
            raise ValueError

    async def parent() -> None:
        runs.append(1)
        racer = asyncio.ensure_future(step.arun("slow", slow))
        await asyncio.wait([racer], timeout=0.2)
        if len(runs) == 2:
            racer.cancel()
            raise ValueError
        await step.arun("next", asyncio.sleep, 0)
        await racer

    run_to_end(app, parent, max_attempts=3).result(0)
    assert calls == [1, 2]


def test_a_value_is_saved_although_its_step_is_canceled_before_a_thread_takes_the_save(app, monkeypatch):
    calls, failures, begin = [], [ValueError()], Future.set_running_or_notify_cancel
    monkeypatch.setattr(Future, "set_running_or_notify_cancel", lambda it: time.sleep(0.05) or begin(it))

    async def parent() -> None:
        racer = asyncio.ensure_future(step.arun("hotel", calls.append, "hotel"))
        while failures and not calls:
            await asyncio.sleep(0)
        if failures:
            racer.cancel()
            raise failures.pop()
        await racer

    run_to_end(app, parent).result(0)
    assert calls == ["hotel"]


def test_a_provided_value_that_was_not_passed_names_the_remedy(app):
    def session(job):
        yield sqlite3.connect(":memory:")

    def book(db=provide(session)):  # noqa: B008
        db.execute("SELECT 1")

    status = run_to_end(app, lambda: step.run("book", lambda: book())).status()
    assert "was not filled in" in status["last_error"]


@pytest.mark.parametrize(("compensates", "calls"), [(False, 2), (True, 1)])
def test_only_a_handler_goes_past_an_error_in_a_pool(app, compensates, calls):
    failures = []

    def fail():
        failures.append(1)
        raise ValueError

    def parent() -> None:
        with ThreadPoolExecutor(1) as pool:

            def submit(*call):
                return pool.submit(contextvars.copy_context().run, step.run, *call)

            first = submit("fail", fail)
            others = [] if compensates else [submit(str(it), time.sleep, 0.05) for it in range(3)]
            try:
                [it.result() for it in (first, *others)]
            except ValueError:
                if compensates:
                    submit("undo", int).result()
                raise

    assert run_to_end(app, parent).status()["state_name"] == "dead"
    assert len(failures) == calls


def test_a_step_that_has_timed_out_times_out_again_without_running(app):
    calls = []

    async def slow():
        calls.append("slow")
        await asyncio.sleep(0 if len(calls) > 1 else 10)

    async def parent() -> str:
        outcome = "timeout"
        with suppress(TimeoutError):
            await asyncio.wait_for(step.arun("slow", slow), 0.1)
            outcome = "in time"
        await step.asleep("nap", DAY)
        return outcome

    assert (run_to_end(app, parent).result(0), calls) == ("timeout", ["slow"])


def test_the_threads_of_a_later_pool_go_past_an_error_that_a_future_holds(app):
    calls = []

    def call(name: str) -> None:
        calls.append(name)
        if calls.count(name) == 1:
            raise ConnectionError

    def error_of(name: str) -> BaseException | None:
        with ThreadPoolExecutor() as pool:
            return pool.submit(contextvars.copy_context().run, step.run, name, call, name).exception()

    @app.task
    def order() -> None:
        if error_of("card") and (error := error_of("invoice")):
            raise error

    job = order.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    job.result(0)
    assert calls == ["card", "invoice", "invoice"]


def test_a_resume_gets_concurrent_results_in_their_first_order(app):
    orders = []

    async def parent() -> None:
        calls = [step.arun(str(it), asyncio.sleep, it % 7 / 200, it) for it in range(200)]
        orders.append([await it for it in asyncio.as_completed(calls)])
        await step.asleep("nap", DAY)

    run_to_end(app, parent).result(0)
    assert orders[0] == orders[1]


@pytest.mark.parametrize("stalled", ["function", "winner"])
@pytest.mark.parametrize("in_run", [0, 1])
def test_a_stalled_thread_changes_no_winner(app, stalled, in_run):
    winners = []

    def stall(thread: str) -> None:
        time.sleep(0.1 if (thread, len(winners)) == (stalled, in_run) else 0)

    def race(name: str, is_fast: bool, begun: threading.Barrier) -> str:
        step.run(name, lambda: (begun.wait(), time.sleep(0 if is_fast else 0.04)))
        stall("winner" if is_fast else "loser")
        return name

    def parent() -> None:
        with ThreadPoolExecutor() as pool:
            begun = threading.Barrier(2)
            racers = [pool.submit(contextvars.copy_context().run, race, it, it == "a", begun) for it in "ab"]
            stall("function")
            winners.append({it.result() for it in wait(racers, return_when=FIRST_COMPLETED).done})
        step.sleep("nap", DAY)

    run_to_end(app, parent).result(0)
    assert winners[0] == winners[1]


def test_threads_that_share_a_lock_do_not_wait_for_each_other_at_every_step(app):
    lock = threading.Lock()

    def locked(number: int) -> int:
        with lock:
            return step.run(str(number), int, number)

    def parent() -> int:
        with ThreadPoolExecutor(4) as pool:
            calls = [pool.submit(contextvars.copy_context().run, locked, it) for it in range(1000)]
            return sum(it.result() for it in calls)

    assert run_to_end(app, parent, timeout=100).result(0) == sum(range(1000))


def test_a_stall_in_a_resume_changes_no_winner(app):
    winners = []

    async def late() -> str:
        await asyncio.sleep(0.1)
        time.sleep(2 if winners else 0)
        await asyncio.sleep(0.1)
        return await step.arun("fast", asyncio.sleep, 0, "fast")

    async def parent() -> None:
        racers = [step.arun("slow", asyncio.sleep, 0.8, "slow"), late()]
        winners.append([await it for it in asyncio.as_completed(racers)])
        await step.asleep("nap", DAY)

    run_to_end(app, parent).result(0)
    assert winners[0] == winners[1]


@pytest.fixture(params=["sqlalchemy", "sqlite3"])
def database(request, tmp_path):
    """A middleware that provides a function which inserts a row, and a function that reads the rows."""
    with closing(sqlite3.connect(file := tmp_path / "db")) as db:
        db.execute("CREATE TABLE entries (name)")
    engine = create_engine(f"sqlite:///{file}")

    def session(job):
        with Session(engine) as db, db.begin():
            yield db

    def connection(job):
        with closing(sqlite3.connect(file)) as db, db:
            yield db

    def insert(db, name):
        statement = f"INSERT INTO entries VALUES ('{name}')"
        db.execute(text(statement) if isinstance(db, Session) else statement)

    def read():
        with closing(sqlite3.connect(file)) as db:
            return [name for (name,) in db.execute("SELECT name FROM entries")]

    yield session if request.param == "sqlalchemy" else connection, insert, read
    engine.dispose()


def test_a_step_in_the_transaction_of_its_attempt_is_refused(app, database):
    middleware, insert, read = database

    def parent(db=provide(middleware)) -> None:  # noqa: B008
        step.progress(step.load("cursor"))
        with suppress(Exception):
            step.run("debit", insert, db, "debit")

    status = run_to_end(app, parent).status()
    assert (status["attempts"], "'debit' is inside a transaction" in status["last_error"], read()) == (1, True, [])


def test_the_transaction_of_a_step_ends_before_its_save(app, database):
    middleware, insert, read = database
    failures = [ValueError()]

    def book(name, db=provide(middleware)):  # noqa: B008
        insert(db, name)
        if name == "credit" and failures:
            raise failures.pop()

    def parent() -> None:
        step.run("debit", book, "debit")
        step.run("credit", book, "credit")

    run_to_end(app, parent).result(0)
    assert read() == ["debit", "credit"]


def test_a_cursor_in_the_transaction_of_a_step_is_refused(app, database):
    middleware, insert, read = database

    def book(db=provide(middleware)):  # noqa: B008
        insert(db, "debit")
        step.save("cursor", 1)

    status = run_to_end(app, lambda: step.run("book", book)).status()
    assert ("'cursor' is inside a transaction" in status["last_error"], read()) == (True, [])
