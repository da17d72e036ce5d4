"""A job has the same arguments, key, signal, result and errors if its worker is of the other language.

Each language has a worker for its own tasks, and remotes for those of the other, in one app. Python's is in this
process. TypeScript's also evaluates the expressions that a test sends it.
"""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from pydantic import BaseModel

from harness import until
from mortarmq import Client
from mortarmq.tasks import App, JobFailedError, Reject, TaskWorker, step
from mortarmq.testing import Broker

TYPESCRIPT = Path(__file__).parents[2] / "clients/typescript"
ABSENT = sentinel("ABSENT")
TIMEOUT = 100
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class User(BaseModel):
    name: str
    age: int = 0


class Value(NamedTuple):
    annotation: Any
    python: object
    javascript: str
    schema: str = "z.any()"


DATE = "z.coerce.date()"
VALUES = {
    "absent": Value(Any, ABSENT, "undefined", "z.any().optional()"),
    "null": Value(str | None, None, "null"),
    "empty": Value(Any, [False, 0, "", [], {}, {"a": None}], '[false, 0, "", [], {}, { a: null }]'),
    "integers": Value(list[int], [2**53 - 1, 1 - 2**53, 10**15], "[2 ** 53 - 1, 1 - 2 ** 53, 1e15]"),
    "floats": Value(list[float], [1.0, 0.1, 1e-7, 5e-324, 1e21, 1.5e300], "[1, 0.1, 1e-7, 5e-324, 1e21, 1.5e300]"),
    "float_that_javascript_writes_in_digits": Value(float, 2.0**60, "2 ** 60"),
    "integer_with_those_digits": Value(float | int, 1152921504606847000, "2 ** 60"),
    "text": Value(str, 'é😀\u2028\x00\x7f"\\/', r"""'é😀\u2028\x00\x7f"\\/'"""),
    "names": Value(Any, {"\uffff": 1, "😀": 2, "10": 3, "9": 4}, r'({ 9: 4, 10: 3, "😀": 2, "\uffff": 1 })'),
    "proto": Value(Any, {"__proto__": {"a": 1}}, '({ ["__proto__"]: { a: 1 } })'),
    "time": Value(datetime, datetime(2030, 1, 2, 3, 4, tzinfo=UTC), 'new Date("2030-01-02T03:04Z")', DATE),
    "milliseconds": Value(list[datetime], [EPOCH.replace(microsecond=120_000)], "[new Date(120)]", f"z.array({DATE})"),
    "text_like_a_time": Value(str, "2030-01-02T03:04:00Z", '"2030-01-02T03:04:00Z"'),
    "date": Value(date, date(2030, 1, 2), '"2030-01-02"'),
    "uuid": Value(UUID, UUID(int=0), '"00000000-0000-0000-0000-000000000000"'),
    "bytes": Value(bytes, "é".encode(), '"é"'),
    "model": Value(User, User(name="Ada", age=36), '({ age: 36, name: "Ada" })'),
    "reference": Value(Any, {"$stored": "_/_/0", "bytes": 1}, '({ $stored: "_/_/0", bytes: 1 })'),
    "wrapper": Value(Any, {"$stored": None, "value": {"$stored": 1}}, "({ $stored: null, value: { $stored: 1 } })"),
    "record": Value(Any, {"$step": "error"}, '({ $step: "error" })'),
}

PEER = """
import { deepStrictEqual } from "node:assert";
import { createInterface } from "node:readline";
import { App, Reject } from "mortarmq/tasks";
import { z } from "zod";

const app = new App({ urls: process.argv[1], name: "shop" });
const own = {};
const remotes = {};
const values = {};

function check(actual, expected) {
  try {
    deepStrictEqual(actual, expected);
  } catch (error) {
    throw new Reject(error.message);
  }
  return true;
}

for (const [name, source, schemaSource] of JSON.parse(process.argv[2])) {
  const value = (values[name] = eval(source));
  const schema = eval(schemaSource);
  const input = { value: schema, waits: z.boolean().optional() };

  own[name] = app.task(`js_${name}`, { unique: true, schema: z.strictObject(input) }, async (given, { step }) => {
    check(given.value, value);
    if (given.waits !== false) check(await step.waitForSignal("wait", "go", { schema }), value ?? null);
    return JSON.parse(JSON.stringify(value ?? null));
  });
  // The Python function has this default too. Its others reach the key through the topic.
  const defaults = { scale: z.number().default(1) };
  remotes[name] = app.remote(`py_${name}`, { schema: z.object({ ...input, ...defaults }), result: schema });
}

own.parent = app.task("js_parent", async ({ name }, { step }) => {
  const children = await step.map("map", remotes[name], [{ value: values[name], waits: false }]);
  return check(await step.wait("wait", children), [values[name] ?? null]);
});
own.evaluate = app.task("js_evaluate", { maxAttempts: 1, maxPriority: 1, unique: true }, (input) => eval(input.code));
remotes.evaluate = app.remote("py_evaluate");

const startWorker = () => void app.run();
for await (const line of createInterface({ input: process.stdin })) {
  const evaluate = async () => ({ value: await eval(`(async () => { ${JSON.parse(line)} })()`) });
  console.log("=" + JSON.stringify(await evaluate().catch((error) => ({ error: `${error.name}: ${error.message}` }))));
}
process.exit();
"""


class PeerError(Exception):
    pass


class Fleet:
    def __init__(self, app, peer):
        self.app, self._peer = app, peer
        self.own, self.remotes = {}, {}
        for name, value in VALUES.items():
            self._add_tasks(name, value)

        @app.task(name="py_parent")
        def parent(name: str) -> None:
            child = step.start("start", self.remotes[name], **arguments_of(name), waits=False)
            check(step.wait("wait", child), sent(name))

        @app.task(name="py_evaluate", max_attempts=1, max_priority=1, unique=True)
        def evaluate(code: str, value: Any = None) -> Any:
            return eval(code, globals(), {"value": value})

        @app.remote(name="js_evaluate")
        def evaluate_remotely(code: str, value: object | ABSENT = ABSENT, user: User | ABSENT = ABSENT) -> Any: ...

        self.parent, self.evaluate = parent, evaluate_remotely

    def javascript(self, body):
        print(json.dumps(body), file=self._peer.stdin, flush=True)
        reply = json.loads(next(line for line in self._peer.stdout if line.startswith("="))[1:])
        if "error" in reply:
            raise PeerError(reply["error"])
        return reply.get("value")

    def keys(self, task):
        return [job["message"]["key"] for job in self.app.client.find_jobs(f"shop.{task}")]

    def _add_tasks(self, name, row):
        kind = row.annotation

        @self.app.task(name=f"py_{name}", unique=True)
        def own(value: kind | ABSENT = ABSENT, waits: bool = True, scale: float = 1.0, since: datetime = EPOCH) -> kind:
            check(value, row.python)
            if waits:
                check(step.wait_for_signal("wait", "go", kind), sent(name))
            return sent(name)

        @self.app.remote(name=f"js_{name}")
        def remote(value: kind | ABSENT = ABSENT, waits: bool | ABSENT = ABSENT) -> kind: ...

        self.own[name], self.remotes[name] = own, remote


def arguments_of(name):
    return {} if VALUES[name].python is ABSENT else {"value": VALUES[name].python}


def sent(name):
    """A signal or a result cannot be absent."""
    return arguments_of(name).get("value")


def check(actual, expected):
    if actual != expected:
        raise Reject(f"{actual!r} is not {expected!r}")


def throw(error):
    raise error


@pytest.fixture(scope="module")
def fleet():
    with ExitStack() as stack:
        broker = stack.enter_context(Broker(redirect_apps=False))
        app = stack.enter_context(closing(App(Client(broker.url, token="", timeout=TIMEOUT), name="shop")))
        rows = json.dumps([(name, value.javascript, value.schema) for name, value in VALUES.items()])
        command = ["node", "--input-type=module", "--eval", PEER, broker.url, rows]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
        peer = stack.enter_context(subprocess.Popen(command, cwd=TYPESCRIPT, **pipes))
        stack.callback(peer.kill)

        # These remotes create the topics, although they know nothing of `max_priority`.
        fleet = Fleet(app, peer)
        first = fleet.javascript('return (await remotes.evaluate.enqueue({ code: "20 + 22" })).id')
        fleet.first_jobs = [app.job(first), fleet.evaluate.enqueue("20 + 22")]

        worker = TaskWorker(app)
        run = stack.enter_context(ThreadPoolExecutor()).submit(worker.run)
        stack.callback(worker.stop)
        fleet.javascript("startWorker()")

        def have_declared():
            assert (peer.poll(), run.done()) == (None, False), "a worker has ended"
            topics = [app.client.get_topic(it["name"]) for it in app.client.list_topics()]
            # Each language has a task for each value, a parent and `evaluate`.
            return sum("terms" in it for it in topics) == 2 * (len(VALUES) + 2)

        until(have_declared, TIMEOUT)
        yield fleet


@pytest.mark.parametrize("name", VALUES)
def test_value_from_python(fleet, name):
    job = fleet.remotes[name].enqueue(**arguments_of(name))
    job.signal("go", sent(name))
    assert job.result(TIMEOUT) == sent(name)

    fleet.javascript(f"await own.{name}.enqueue({{ value: values.{name} }}, {{ delayMs: 3_600_000 }})")
    own_key, remote_key = fleet.keys(f"js_{name}")
    assert own_key == remote_key
    fleet.parent.enqueue(name).result(TIMEOUT)


@pytest.mark.parametrize("name", VALUES)
def test_value_from_typescript(fleet, name):
    fleet.javascript(f"""
        const job = await remotes.{name}.enqueue({{ value: values.{name} }});
        await job.signal("go", values.{name});
        check(await job.result({{ timeoutMs: {TIMEOUT}_000 }}), values.{name} ?? null);
    """)

    fleet.own[name].options(delay=3600).enqueue(**arguments_of(name))
    own_key, remote_key = fleet.keys(f"py_{name}")
    assert own_key == remote_key
    fleet.javascript(f'await (await own.parent.enqueue({{ name: "{name}" }})).result({{ timeoutMs: {TIMEOUT}_000 }})')


@pytest.mark.parametrize(
    ("code", "value", "error", "text"),
    [
        ("throw new RangeError('no é😀')", None, JobFailedError, "is dead: RangeError: no é😀"),
        ("throw new Reject('no')", None, JobFailedError, r"is dead \(rejected\): .*no"),
        ("input.value", 2**53 + 1, JobFailedError, "cannot hold the integer 9007199254740993"),
        ("input.value", float("nan"), TypeError, "JSON cannot represent nan"),
        ("input.value", b"\xff", TypeError, "bytes is not a JSON type"),
        ("input.value", "\ud800", ValueError, "surrogate"),
    ],
    ids=ascii,
)
def test_error_in_python(fleet, code, value, error, text):
    with pytest.raises(error, match=text):
        fleet.evaluate.enqueue(code, value).result(TIMEOUT)


@pytest.mark.parametrize(
    ("code", "value", "text"),
    [
        ("throw(ValueError('no é😀'))", "null", "JobFailedError: .* is dead: ValueError: no é😀"),
        ("throw(Reject('no'))", "null", r"JobFailedError: .* is dead \(rejected\): .*no"),
        ("2**53 + 1", "null", "ResultUnavailableError: .*cannot hold"),
        ("value", "2n ** 53n", "TypeError: JSON cannot represent"),
        ("value", "NaN", "TypeError: JSON cannot represent"),
        ("value", "Buffer.of(255)", "TypeError: JSON cannot represent"),
        ("value", r'"\ud800"', "TypeError: .*surrogate"),
    ],
    ids=ascii,
)
def test_error_in_typescript(fleet, code, value, text):
    job = f"await remotes.evaluate.enqueue({{ code: {json.dumps(code)}, value: {value} }})"
    with pytest.raises(PeerError, match=text):
        fleet.javascript(f"await ({job}).result({{ timeoutMs: {TIMEOUT}_000 }})")


def test_typescript_gets_only_the_fields_of_a_model(fleet):
    user = {"name": "Ada", "age": 0}
    assert fleet.evaluate.enqueue("Object.keys(input.user)", user=User(name="Ada")).result(TIMEOUT) == list(user)


def test_producer_that_comes_first_stops_no_worker(fleet):
    assert [job.result(TIMEOUT) for job in fleet.first_jobs] == [42, 42]
    assert fleet.evaluate.options(priority=1).enqueue("1").result(TIMEOUT) == 1
    fleet.javascript('await remotes.evaluate.enqueue({ code: "1" }, { priority: 1 })')


def test_unique_job_of_a_remote_runs_once(fleet):
    # A priority makes both remotes read the terms that they have lacked since their first jobs.
    topics = ("shop.py_evaluate", "shop.js_evaluate")
    for topic in topics:
        fleet.app.client.pause(topic)
    ids = [job.id for job in fleet.evaluate.options(priority=1).enqueue_many(["2"] * 3)]
    ids += fleet.javascript("""
        const jobs = await remotes.evaluate.enqueueMany(Array(3).fill({ code: "2" }), { priority: 1 });
        return jobs.map(({ id }) => id);
    """)
    for topic in topics:
        fleet.app.client.resume(topic)

    jobs = [fleet.app.job(job_id) for job_id in ids]
    assert [job.result(TIMEOUT) for job in jobs] == [2] * 6
    assert [job.status()["state_name"] for job in jobs] == ["dropped", "dropped", "done"] * 2


def test_no_worker_takes_the_jobs_of_its_remotes(fleet):
    jobs = fleet.evaluate.enqueue_many([f"typeof {number}" for number in range(40)])
    assert {job.result(TIMEOUT) for job in jobs} == {"number"}

    results = fleet.javascript(f"""
        const inputs = Array.from({{ length: 40 }}, (_, number) => ({{ code: `type(${{number}}).__name__` }}));
        const jobs = await remotes.evaluate.enqueueMany(inputs);
        return Promise.all(jobs.map((job) => job.result({{ timeoutMs: {TIMEOUT}_000 }})));
    """)
    assert set(results) == {"int"}
