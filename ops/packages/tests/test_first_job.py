"""From an empty project to a first job and a first test, with each installer."""

import shutil
import time

import pytest

from support import ROOT, blocks, brokers, save_examples, until

GUIDE = "docs/guides/tasks.md"
TESTING_GUIDE = "docs/guides/testing.md"
TARGET_SECONDS = 60


def run_first_job(project, installer, worker_command, enqueue_command):
    project.prepare(installer)
    started = time.monotonic()
    project.install(installer)
    for program in ("cargo", "rustc", "cc", "gcc", "clang", "mortarmq"):
        assert not shutil.which(program, path=project.variables["PATH"])

    worker = project.start(f"exec {worker_command}")
    assert project.run(enqueue_command) == "42\n"
    seconds = time.monotonic() - started
    print(f"\n{installer}: 42 after {seconds:.1f} s from the start of the install; the target is {TARGET_SECONDS} s")
    assert seconds < TARGET_SECONDS

    assert len(brokers(project.directory)) == 1
    worker.kill()
    until(lambda: not brokers(project.directory))


@pytest.mark.parametrize("installer", ["pip", "uv"])
def test_python(project, installer):
    save_examples("README.md", "python", project.directory)
    (commands,) = (block for block in blocks((ROOT / "README.md").read_text(), "sh") if "worker" in block)
    worker, enqueue = commands.splitlines()
    run_first_job(project, installer, worker.removesuffix(" &"), enqueue)

    save_examples(GUIDE, "python", project.directory)
    save_examples(TESTING_GUIDE, "python", project.directory)
    project.run("uv pip install pytest")
    assert "1 passed" in project.run("python -m pytest test_shop.py")
    assert project.run(".venv/bin/mortarmq --version").startswith("mortarmq ")


@pytest.mark.parametrize("installer", ["npm", "pnpm"])
def test_javascript(project, installer):
    """The README's task is in Python, so this runs the same task from the guide."""
    save_examples(GUIDE, "javascript", project.directory)
    save_examples(TESTING_GUIDE, "javascript", project.directory)
    run_first_job(project, installer, "node_modules/.bin/mortarmq-worker shop.mjs --dev", "node order.mjs")

    assert "# pass 1" in project.run("node --test-reporter tap test_shop.mjs")
    assert project.run("node_modules/.bin/mortarmq --version").startswith("mortarmq ")
