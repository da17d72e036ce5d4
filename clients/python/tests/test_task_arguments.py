"""The conversion of arguments and results, and the checks of a declaration."""

import dataclasses
import enum
import math
import socket
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict, Field, PlainSerializer, PlainValidator, SecretStr, TypeAdapter

from mortarmq import Client
from mortarmq.tasks import App, JobFailedError, ResultUnavailableError, TaskWorker


@dataclasses.dataclass
class Line:
    price: Decimal
    count: int


class Order(BaseModel):
    model_config = ConfigDict(strict=True)
    order_id: UUID = Field(alias="id")
    lines: list[Line]


@dataclasses.dataclass(eq=False)
class Charge:
    amount: int


@dataclasses.dataclass(eq=False)
class Refund:
    amount: int


class Account(BaseModel):
    note: str = Field("", exclude=True)
    details: Any = None


class Savings(Account):
    rate: int = 1


class Opaque:
    pass


class Item(BaseModel):
    """Its schema shows which values survive JSON, so they are not decoded to compare them."""

    name: str = "a"
    count: int = Field(1, gt=0, alias="n")
    price: float | None = None
    sizes: dict[str, list[int]] = {}


class Gift(Item):
    pass


class Shouted(Item):
    model_config = ConfigDict(str_to_upper=True)


class Hidden(Item):
    name: str = Field("a", exclude=True)


class Renamed(Item):
    name: str = Field("a", serialization_alias="title")


Size = enum.IntEnum("Size", "SMALL")
Speed = enum.IntEnum("Speed", "SLOW")
UNSET = sentinel("UNSET")

type Name = str
type Counts = dict[Name, int]
type Tree = int | list[Tree]
type Table[Row, Key] = dict[Key, list[Row]]
type Same[T] = T
type Lines = Line | list[Lines]
type Limit = int | UNSET
type Undefined = list[Missing]  # noqa: F821


def identity_task(app, annotation):
    def echo(value):
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return app.task(echo, name=f"echo{uuid4().hex}")


def test_values_keep_their_types(app):
    line = Line(Decimal("0.10"), 2)
    cases = [
        (UUID, uuid4()),
        (datetime, datetime.now(UTC)),
        (Decimal, Decimal("1.10")),
        (Line, line),
        (Order, Order(id=uuid4(), lines=[line])),
        (dict[int, set[UUID]] | None, {1: {uuid4()}}),
        (tuple[int, str], (1, "a")),
        (dict[str, list[float | None]], {"é": [0.1, None, 1e300]}),
        (int, 2**80 + 1),
        (str, "text"),
        (bool, False),
        (Any, {"a": [0, ""]}),
    ]
    jobs = [identity_task(app, annotation).enqueue(value) for annotation, value in cases]
    app.drain()

    for job, (_, value) in zip(jobs, cases, strict=True):
        assert (job.result(), type(job.result())) == (value, type(value))


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (int, "1", "expected int"),
        (int, True, "expected int"),
        (float, math.nan, "cannot represent"),
        (list[str], "ab", "expected list"),
        (list[str], ["a", 1], "expected str"),
        (Literal["a"] | None, "b", "expected"),
        (Any, uuid4(), "needs an annotation"),
        (dict, {1: 2}, "only str keys"),
        (Counts, {"a": "1"}, "expected int"),
        (Tree, [1, [["2"]]], "expected"),
        (Table[Same[int], str], {"a": ["1"]}, "expected int"),
        (UUID, "nonsense", "valid UUID"),
        (Annotated[int, Field(gt=0)], 0, "greater than 0"),
        (Line, Line(Decimal(1), "many"), "count|int"),
        (SecretStr, SecretStr("password"), "mask a secret"),
        (Charge | Refund, Refund(5), "Refund would arrive as a different Charge"),
        (Size | Speed, Speed.SLOW, "would arrive"),
        (tuple[float | None], (math.inf,), "would arrive"),
        (dict[str, Any] | Line, {"a": [Decimal(1)]}, "Decimal would arrive as a different str"),
        (Account, Account(details={"at": datetime.now(UTC)}), "would arrive"),
        (Account, Account(details={1: 2}), "would arrive"),
        (list[Account], [Savings()], "would arrive"),
        (Account, Account(note="private"), "would arrive"),
        (list[float | None], [1.0, math.inf], "cannot represent"),
        (list[int | None], [1, True], "expected int"),
        (list[Item], [Item(), Gift()], "Gift would arrive as a different Item"),
        (list[Item], [Item(), Item(price=math.inf)], "float would arrive"),
        (list[Item], [Item(), Item.model_construct(n=0)], "greater than 0"),
        (Item, Item(name="\ud800"), "surrogate"),
        (Item, Item(sizes={"mortarmq_unset": []}), "would arrive"),
        (Item, Item.model_validate({"color": "red"}, extra="allow"), "would arrive"),
        (Shouted, Shouted(), "str would arrive"),
        (Hidden, Hidden(name="b"), "str would arrive"),
        (Renamed, Renamed(name="b"), "str would arrive"),
    ],
    ids=lambda it: it if isinstance(it, str) else "",
)
def test_bad_argument_fails_before_any_request(annotation, value, text, stub):
    with pytest.raises(TypeError, match=f"(?s)the argument value is invalid.*({text})"):
        identity_task(App(Client(stub.url)), annotation).enqueue(value)
    assert stub.requests == []


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Tree, [1, [[2]]]),
        (Table[Table[int, str], Name], {"a": [{"b": [1]}]}),
        (Lines, [[Line(Decimal(1), 2)]]),
        (frozendict[str, Line], frozendict(a=Line(Decimal(1), 2))),
    ],
)
def test_aliases_and_frozen_dicts_keep_their_values(app, annotation, value):
    job = identity_task(app, annotation).enqueue(value)
    app.drain()
    assert (job.result(), type(job.result())) == (value, type(value))


def test_sentinel_stands_for_an_argument_that_is_left_out(app):
    @app.task(unique=True)
    def given(limit: Limit = UNSET, line: Line | UNSET = UNSET) -> list[bool]:
        return [limit is not UNSET, line is not UNSET]

    jobs = [given.enqueue(), given.enqueue(1), given.enqueue(line=Line(Decimal(1), 2))]
    app.drain()
    assert [it.result() for it in jobs] == [[False, False], [True, False], [False, True]]
    with pytest.raises(TypeError, match="expected int, not this sentinel"):
        given.enqueue(UNSET)


def test_equivalent_values_are_accepted(app):
    opaque = Annotated[Opaque, PlainValidator(lambda _: Opaque()), PlainSerializer(lambda _: 0)]
    repeated_hour = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    cases = [(Charge, Charge(5)), (opaque, Opaque()), (Account, Account(details=(1, (2,)))), (datetime, repeated_hour)]

    jobs = [identity_task(app, annotation).enqueue(value) for annotation, value in cases]
    app.drain()
    assert [type(job.result()) for job in jobs] == [type(value) for _, value in cases]


def test_result_that_would_change_is_not_stored(app):
    @app.task
    def refund() -> Charge | Refund:
        return Refund(5)

    job = refund.enqueue()
    app.drain()
    with pytest.raises(ResultUnavailableError, match="would arrive"):
        job.result()


def test_payload_is_an_object_of_the_given_arguments(app):
    @app.task
    def resize(image: UUID, width: int = 100, *, crop: bool = False, **tags: str) -> list[Any]:
        return [width, tags]

    resize.enqueue(image := uuid4(), crop=True, self="x")
    assert [it.json() for it in app.client.peek("resize")] == [{"image": str(image), "crop": True, "self": "x"}]
    with pytest.raises(TypeError, match="resize: missing a required argument: 'image'"):
        resize.enqueue(width=1)

    published = app.client.publish("resize", {"image": str(image), "color": "red"})
    app.drain()
    assert app.job(published.id).result() == [100, {"color": "red"}]


@pytest.mark.parametrize("payload", [{"number": "1"}, {"number": 1, "new": 2}, {}, [1], b"\xff"])
def test_bad_argument_at_the_worker_is_a_failed_attempt(app, payload):
    @app.task(max_attempts=2)
    def double(number: int) -> None: ...

    app.drain(raise_errors=False)
    job = app.job(app.client.publish("double", payload).id)
    assert app.drain(skip_delays=True, raise_errors=False) == 2
    with pytest.raises(JobFailedError, match="TypeError: double|UnicodeDecodeError"):
        job.result()


def test_only_other_types_need_pydantic():
    program = """
import sys, uuid
sys.modules["pydantic"] = None
from mortarmq.tasks import App, TaskWorker
app = App()

type Tree[T] = T | list[Tree[T]]

@app.task
def plain(a: dict[str, list[int | None]], b, c: Tree[int]) -> str: ...
TaskWorker(app)

@app.task
def rich(image: uuid.UUID): ...
rich.enqueue(uuid.uuid4())
"""
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stderr
    assert output.endswith(
        "image has the type uuid.UUID, which is not plain JSON; install the extra `mortarmq[pydantic]`\n"
    )


@pytest.mark.parametrize(
    ("annotation", "text"),
    [(socket.socket, "has no JSON form"), ("Missing", "at run time"), (list[Undefined], "at run time")],
)
def test_unusable_annotation_keeps_the_worker_from_starting(annotation, text):
    identity_task(app := App(), annotation)
    with pytest.raises(TypeError, match=text):
        TaskWorker(app)


def test_bad_declarations():
    app = App()
    app.task(lambda: None, name="taken")
    for function, options, text in [
        (lambda: None, {"name": "taken"}, "already has a task"),
        (lambda: None, {"name": "a b"}, "cannot name a topic"),
        (lambda: None, {"retries": 3}, "unknown option 'retries'.*max_attempts"),
        (lambda: None, {"timeout": 0}, "above 0"),
        (lambda: None, {"rate_interval": 60}, "no effect without rate_limit"),
        (lambda: None, {"time_zone": "UTC"}, "no effect without cron"),
        (lambda day: None, {"cron": "@daily"}, "cron_arguments: missing.*day"),
        (lambda *numbers: None, {}, "by name"),
        (lambda: (yield), {}, "generator"),
        ("name", {}, "keywords"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            app.task(function, **{"name": "task"} | options)


class Address(BaseModel):
    kind: Literal["address"] = "address"
    city: str | None = None
    street: str | None = None


class Patch(BaseModel):
    model_config = ConfigDict(extra="forbid")
    name: str | None = None
    tax: float = 10.5
    revision: UUID = Field(default_factory=uuid4)
    addresses: dict[str, list[Address]] = Field(default={}, alias="places")


def test_partial_model_stays_partial(app):
    seen = []

    @app.task
    def update(patches: list[Patch]) -> Patch:
        seen.extend(patches)
        return patches[0]

    patches = [Patch(name=None, places={"home": [Address(city="Bonn")]}), Patch(), Patch(tax=10.5)]
    job = update.enqueue(patches)
    app.drain()

    for sent, arrived in zip([*patches, patches[0]], [*seen, job.result(0)], strict=True):
        assert arrived.model_dump(exclude_unset=True) == sent.model_dump(exclude_unset=True)
        assert arrived.model_dump() == sent.model_dump()


def test_models_of_a_simple_schema_are_not_decoded_to_check_them(app, monkeypatch):
    items = [Item(), Item(name="é", n=2, price=0.1, sizes={"eu": [42]}), Item(price=None)]
    with monkeypatch.context() as patch:
        patch.delattr(TypeAdapter, "validate_json")
        job = identity_task(app, list[Item]).enqueue(items)
    app.drain()
    assert [(it, it.model_fields_set) for it in job.result(0)] == [(it, it.model_fields_set) for it in items]


def test_partial_model_that_would_arrive_complete_is_refused(app):
    as_list = PlainSerializer(lambda it: [it.city, it.street])
    from_list = PlainValidator(lambda it: Address(city=it[0], street=it[1]) if isinstance(it, list) else it)

    @app.task
    def move(address: Annotated[Address, from_list, as_list]) -> None: ...

    with pytest.raises(TypeError, match="would arrive with other fields set"):
        move.enqueue(Address(city="Bonn"))


DEFERRED = """
from mortarmq.tasks import App, provide

def database(job: OnlyForTheTypeChecker):
    yield "db"

@App().task
def count(user: str, db: OnlyForTheTypeChecker = provide(database)) -> DefinedLater:
    return len(user)
"""


def test_deferred_annotations_are_not_evaluated_at_the_import():
    subprocess.run([sys.executable, "-c", DEFERRED], check=True)


LAZY = """
import sys
from mortarmq.tasks import App, TaskWorker, step
lazy from fractions import Fraction
lazy import not_installed
app = App()

@app.task
def halve(number: Fraction) -> Fraction:
    def divide() -> not_installed.Text:
        return str(number / 2)
    return Fraction(step.run("divide", divide))

assert "fractions" not in sys.modules
job = halve.enqueue(Fraction(1, 3))
app.drain()
assert job.result(0) == Fraction(1, 6)

@app.task
def broken(thing: not_installed.Thing): ...
TaskWorker(app)
"""


def test_lazy_imports_in_annotations_wait_for_the_first_use(mortarmq_broker):
    output = subprocess.run([sys.executable, "-c", LAZY], capture_output=True, text=True).stderr
    assert output.endswith("broken: its annotations must be defined at run time, but No module named 'not_installed'\n")
