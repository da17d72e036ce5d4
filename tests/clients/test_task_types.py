"""A type checker verifies the arguments of `enqueue`, and knows the type of a result."""

import os
import subprocess
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "clients/python/src"

# Under `--strict`, a comment that silences no error is an error itself.
PROGRAM = """
from typing import assert_type
from uuid import UUID, uuid4

from django.tasks import Task as DjangoTask
from mortarmq.tasks import App, Job, Progress, Schedule, step

app = App()

@app.task(rate_limit=100, timeout=60)
def resize(image: UUID, width: int) -> str: return ""

@app.task
async def count(text: str) -> int: return 0

@app.task(timeout=1)
async def names() -> list[str]: return []

@app.task
def ping() -> None: ...

@app.remote
def ocr(page: int) -> str: raise NotImplementedError

@app.remote(name="sendMail")
async def mail(to: str) -> bool: raise NotImplementedError

assert_type(ocr.enqueue(1), Job[str])
assert_type(mail.enqueue_many(["a"]), list[Job[bool]])
assert_type(step.map("c", ocr, [1]), list[Job[str]])
assert_type(ocr.options(key="k").schedule("anna", "@daily", "UTC", page=1), Schedule)
assert_type(resize.get_schedule("anna"), Schedule | None)
ocr(1)  # type: ignore[operator]
ocr.enqueue("1")  # type: ignore[arg-type]
ocr.schedule("anna", "@daily", "UTC", "1")  # type: ignore[arg-type]
app.remote(unique=True)  # type: ignore[call-overload]

assert_type(resize(uuid4(), 1), str)
assert_type(resize.enqueue(uuid4(), width=200), Job[str])
assert_type(resize.options(delay=1).enqueue(uuid4(), 200).result(timeout=30), str)
assert_type(count.enqueue("a").result(), int)
assert_type(names.enqueue().result(), list[str])
assert_type(ping.enqueue(), Job[None])
assert_type(resize.options(connection=object(), delay=1).enqueue(uuid4(), 200), str)

async def main() -> None:
    assert_type(await count("a"), int)
    assert_type(await (await count.aenqueue("a")).aresult(), int)
    await count.aenqueue(1)  # type: ignore[arg-type]

def fetch(url: str) -> bytes: return b""
async def afetch(url: str) -> bytes: return b""

def steps() -> None:
    assert_type(step.run("a", fetch, "url"), bytes)
    assert_type(step.wait("b", step.start("c", resize, uuid4(), width=200)), str)
    assert_type(step.wait("b", step.start("c", names), return_exceptions=True), list[str] | Exception)
    assert_type(step.wait("b", step.map("c", resize, [uuid4()], width=200)), list[str])
    assert_type(step.map("c", resize.options(delay=1), [uuid4()], 200), list[Job[str]])
    assert_type(step.wait("b", step.map("c", count, ["a"]), return_exceptions=True), list[int | Exception])

    def next_page(page: int) -> int | step.Done[str]:
        return page + 1 if page < 3 else step.done("end")

    assert_type(step.loop("d", next_page, 0), str)
    assert_type(count.enqueue_many(["a"]), list[Job[int]])
    assert_type(resize.options(key="k").enqueue_many([uuid4()], width=200)[0].progress(), Progress)

    assert_type(step.wait_for_signal("e", "decision", UUID, timeout=1), UUID)
    assert_type(ping.enqueue().signal("decision", uuid4()).accepted, bool)
    assert_type(next(iter(ping.enqueue().events(after=None))).id, str)

    step.run("a", fetch, 1)  # type: ignore[arg-type]
    step.start("c", resize, uuid4())  # type: ignore[call-arg]
    step.start("c", ping.options(connection=object()))  # type: ignore[arg-type]
    step.map("c", count, [1])  # type: ignore[arg-type]
    step.map("c", resize, [uuid4()], width="200")  # type: ignore[arg-type]
    step.wait("b", "an id")  # type: ignore[arg-type]
    count.enqueue_many([1])  # type: ignore[list-item]

def django_steps(task: DjangoTask[[int], str]) -> None:
    assert_type(step.wait("b", step.map("c", task, [1])), list[str])
    step.start("c", task, "1")  # type: ignore[arg-type]

async def async_steps() -> None:
    assert_type(await step.arun("a", afetch, "url"), bytes)
    assert_type(await step.await_("b", await step.astart("c", count, "a")), int)
    assert_type(await step.await_("b", await step.amap("c", count, ["a"]), timeout=1), list[int])
    assert_type(await count.aenqueue_many(["a"]), list[Job[int]])
    assert_type(await step.await_for_signal("e", "decision", int), int)
    await step.arun("a", fetch, "url")  # type: ignore[arg-type]

resize.enqueue(uuid4(), width="200")  # type: ignore[arg-type]
resize.enqueue(uuid4())  # type: ignore[call-arg]
resize.options(delay=1).enqueue("image", 200)  # type: ignore[arg-type]
resize.options(dealy=1)  # type: ignore[call-overload]
resize.options(connection=object()).enqueue("image", 200)  # type: ignore[arg-type]
resize.options(connection=object(), ttl=1)  # type: ignore[call-overload]
resize.options(tags="customer:42")  # type: ignore[call-overload]
assert_type(next(app.jobs(task=[resize, "count"], state=["dead", "done"], tags=["a"])).tags, list[str])
assert_type(app.cancel_jobs(task=count, running=True, on_progress=lambda it: it.changed).matched, int)
app.retry_jobs(running=True)  # type: ignore[call-arg]
app.count_jobs(key=None)  # type: ignore[arg-type]
app.client.count_jobs("topic", state="failed")  # type: ignore[arg-type]
ping.enqueue(1)  # type: ignore[call-arg]
app.task(retries=3)  # type: ignore[call-overload]
"""


def test_mypy_checks_arguments_and_results(tmp_path):
    (tmp_path / "typed_tasks.py").write_text(PROGRAM)
    variables = os.environ | {"MYPYPATH": str(SOURCE), "PYTHONPATH": ""}
    done = subprocess.run(["mypy", "--strict", "typed_tasks.py"], cwd=tmp_path, env=variables, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()
