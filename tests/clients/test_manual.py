"""The tasks of the README and of the guide run as they are written."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from mortarmq.testing import Broker

ROOT = Path(__file__).parents[2]


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


@pytest.fixture
def shell(tmp_path):
    """Saves the examples that start with a file's name, and runs commands beside them and an empty broker."""

    class Shell:
        def save(self, examples):
            for example in examples:
                if named := re.match(r"(?:#|//) (\w+\.\w+)\n", example):
                    (tmp_path / named[1]).write_text(example)

        def start(self, command, **options):
            words = shlex.split(command, comments=True)
            words[0] = sys.executable if words[0] == "python" else words[0]
            return subprocess.Popen(words, cwd=tmp_path, env=variables, text=True, **options)

        def run(self, command):
            with self.start(command, stdout=subprocess.PIPE) as process:
                output = process.communicate()[0]
            assert process.returncode == 0, output
            return output

        @contextmanager
        def worker(self, command):
            with self.start(command) as process:
                try:
                    yield
                finally:
                    process.terminate()
            assert process.returncode == 0

    with Broker() as broker:
        variables = {**os.environ, "MORTARMQ_URL": broker.url, "MORTARMQ_TOKEN": ""}
        yield Shell()


def test_first_screen_of_the_readme(shell):
    shell.save(blocks("README.md", "python"))
    worker, enqueue = blocks("README.md", "sh")[0].splitlines()

    with shell.worker(worker.removesuffix(" &")):
        assert shell.run(enqueue).strip() == enqueue.rpartition("# ")[2] == "42"


def test_guide_in_python(shell):
    shell.save(blocks("docs/guides/tasks.md", "python"))

    with shell.worker("python -m mortarmq worker shop:app"):
        assert shell.run("python order.py") == "42\n"
    assert "1 passed" in shell.run("python -m pytest -p mortarmq.pytest_plugin test_shop.py")


def test_guide_in_typescript(shell, tmp_path):
    shell.save(blocks("docs/guides/tasks.md", "javascript"))
    (tmp_path / "package.json").write_text("{}")
    shell.run(f"npm install --silent {shlex.quote(str(ROOT / 'clients/typescript'))}")

    with shell.worker("node_modules/.bin/mortarmq-worker shop.mjs"):
        assert shell.run("node order.mjs") == "42\n"


def test_guide_needs_no_broker_terms():
    assert not re.search(r"\b(partition|sequence|lease)", (ROOT / "docs/guides/tasks.md").read_text(), re.I)
