"""A type checker verifies the arguments of `enqueue`, and knows the type of a result."""

import os
import subprocess
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "clients/python/src"

# Under `--strict`, a comment that silences no error is an error itself.
PROGRAM = """
from typing import assert_type
from uuid import UUID, uuid4

from mortarmq.tasks import App, Job

app = App()

@app.task(rate_limit=100, timeout=60)
def resize(image: UUID, width: int) -> str: return ""

@app.task
async def count(text: str) -> int: return 0

@app.task(timeout=1)
async def names() -> list[str]: return []

@app.task
def ping() -> None: ...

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

resize.enqueue(uuid4(), width="200")  # type: ignore[arg-type]
resize.enqueue(uuid4())  # type: ignore[call-arg]
resize.options(delay=1).enqueue("image", 200)  # type: ignore[arg-type]
resize.options(dealy=1)  # type: ignore[call-overload]
resize.options(connection=object()).enqueue("image", 200)  # type: ignore[arg-type]
resize.options(connection=object(), ttl=1)  # type: ignore[call-overload]
ping.enqueue(1)  # type: ignore[call-arg]
app.task(retries=3)  # type: ignore[call-overload]
"""


def test_mypy_checks_arguments_and_results(tmp_path):
    (tmp_path / "typed_tasks.py").write_text(PROGRAM)
    variables = os.environ | {"MYPYPATH": str(SOURCE), "PYTHONPATH": ""}
    done = subprocess.run(["mypy", "--strict", "typed_tasks.py"], cwd=tmp_path, env=variables, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()
