"""Each client installs outside the repository, and its examples run and pass the type checker."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mortarmq.testing import Broker

CLIENTS = Path(__file__).parents[2] / "clients"


@pytest.fixture
def run(tmp_path):
    """Runs a command in an empty directory, beside an empty broker, and returns its output."""

    def run(*command, cwd=tmp_path):
        done = subprocess.run(command, cwd=cwd, env=variables, stdout=subprocess.PIPE, text=True)
        assert done.returncode == 0, done.stdout
        return done.stdout

    with Broker() as broker:
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        variables["MORTARMQ_URL"] = run.url = broker.url
        run.variables = variables
        yield run


def save_examples(client, directory, names, url):
    """Saves the examples of the client's README, and then that of the guide to duplicates."""
    pages = (CLIENTS / client / "README.md").read_text() + (CLIENTS.parent / "docs/guides/duplicates.md").read_text()
    languages = "python" if client == "python" else "js|ts"
    examples = re.findall(rf"^```(?:{languages})\n(.*?)^```", pages, re.M | re.S)
    assert len(examples[0].splitlines()) <= 15
    for name, example in zip(names, examples, strict=True):
        (directory / name).write_text(example.replace("http://127.0.0.1:7191", url))


def install_python(run, directory, *requirements):
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    python = directory / "venv/bin/python"
    run("pip", "--python", python, "install", "--no-compile", *requirements)
    names = ["shop.py", "test_billing.py", "album.py", "news.py", "hello.py", "parcels.py", "test_signup.py", "pay.py"]
    save_examples("python", directory, names, run.url)
    return python


def test_python_installs_from_a_wheel(run, tmp_path):
    run("pip", "wheel", "--no-deps", CLIENTS / "python")
    python = install_python(run, tmp_path, *tmp_path.glob("mortarmq-*.whl"), "pytest")
    assert list(tmp_path.rglob("site-packages/mortarmq/django/_outbox/migrations/0001_initial.py"))
    assert run(python, "hello.py") == "hello, Ada\n"
    with subprocess.Popen([python, "-m", "mortarmq", "worker", "shop:app"], cwd=tmp_path, env=run.variables) as worker:
        try:
            assert run(python, "shop.py") == "42\n"
        finally:
            worker.terminate()
    assert run(python, "parcels.py") == "parcel-7 packed\nparcel-7 sent\n"
    run(python, "news.py")
    assert run(python, "pay.py") == "paid 100\n"
    assert "1 passed" in run(python, "-m", "pytest", "test_signup.py")
    assert "1 passed" in run(python, "-m", "pytest", "test_billing.py")

    # Under `--strict`, a comment that silences no error is an error itself.
    (tmp_path / "typed.py").write_text(
        "from typing import assert_type\nfrom mortarmq import *\n"
        "assert_type(Client().publish('t', 1), Published)\n"
        "Client().publish('t', 1, key=1)  # type: ignore[arg-type]\n"
        "AsyncWorker(AsyncClient(), 't', print)  # type: ignore[arg-type]\n"
    )
    run("mypy", "--strict", "--python-executable", python, *tmp_path.glob("*.py"))


def test_python_installs_from_a_git_url(run, tmp_path):
    # A new repository has the files as they are now, committed or not.
    shutil.copytree(CLIENTS / "python", (repository := tmp_path / "repository") / "clients/python")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for arguments in [["init", "--quiet"], ["add", "."], ["commit", "--message", "test"]]:
        run(*git, *arguments, cwd=repository)
    python = install_python(run, tmp_path, f"git+{repository.as_uri()}#subdirectory=clients/python")
    assert run(python, "hello.py") == "hello, Ada\n"


def test_typescript_installs_from_a_tarball(run, tmp_path):
    source = CLIENTS / "typescript"
    tarball = run("npm", "pack", "--silent", "--pack-destination", tmp_path, cwd=source).strip()
    assert tarball in (source / "README.md").read_text()
    (tmp_path / "package.json").write_text('{"type":"module"}')
    save_examples("typescript", tmp_path, ["hello.mjs", "signup.ts", "pay.ts"], run.url)
    run("npm", "install", f"./{tarball}")
    assert run("node", "hello.mjs") == "hello, Ada\n"

    versions = json.loads((source / "package.json").read_text())["devDependencies"]
    run("npm", "install", *(f"{name}@{versions[name]}" for name in ("pg", "@types/pg", "@types/node")))
    options = ["--strict", "--target", "es2022", "--module", "nodenext", "--types", "node"]
    run(source / "node_modules/.bin/tsc", *options, "pay.ts", "signup.ts")
    assert run("node", "pay.js") == "paid 100\n"
    assert "# pass 1" in run("node", "--test-reporter", "tap", "signup.js")
