"""The clients' own tests, on each supported version of their runtimes and of Django's tasks."""

import json
import os
import subprocess

import pytest

from installs import NEWEST_NODE, OLDEST_NODE, PYTHON, ROOT, install_once, python_with, runtime

# The default run has this Django too, but uses `django.tasks` instead of the backport.
DJANGO, BACKPORT = "6.1.4", "0.12.0"


def python_with_tools():
    return python_with("tools", "--no-deps", "--requirement", "tests/requirements.txt")


def django_variables(python, backport):
    """The environment in which `DJANGO` and this release of django-tasks hide those of the tools."""
    packages = f"Django=={DJANGO} django-tasks=={backport}"
    script = f'"{python}" -m pip install --quiet --no-compile --no-deps --target "$1" {packages}'
    directory = install_once(f"django-{DJANGO}-{backport}", "", script)
    return os.environ | {"PYTHONPATH": f"{directory}:{os.environ['PYTHONPATH']}"}


@pytest.mark.parametrize("version", [OLDEST_NODE, NEWEST_NODE])
def test_nodejs(version):
    database = f"nodejs-{version}"
    subprocess.run([f"{os.environ['POSTGRES_BIN']}/createdb", database], check=True)
    variables = os.environ | {"PATH": f"{runtime(f'nodejs={version}')}:{os.environ['PATH']}", "PGDATABASE": database}

    assert subprocess.check_output(["node", "--version"], env=variables, text=True) == f"v{version}\n"
    script = "node --test --test-reporter spec --test-timeout 120000 test/*.test.js"
    assert subprocess.run(script, shell=True, cwd=ROOT / "clients/typescript", env=variables).returncode == 0


def test_oldest_nodejs_runs_a_job(node, start, tmp_path):
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/mortarmq").symlink_to(ROOT / "clients/typescript")
    (tmp_path / "shop.mjs").write_text("""
import { App } from "mortarmq/tasks";
export const app = new App();
export const double = app.task("double", { timeoutMs: 60_000 }, async ({ number }) => 2 * number);
""")
    program = 'import { double } from "./shop.mjs"; console.log(await (await double.enqueue({ number: 21 })).result());'
    (tmp_path / "main.mjs").write_text(program)

    nodejs = runtime(f"nodejs={OLDEST_NODE}") / "node"
    command = json.loads((ROOT / "clients/typescript/package.json").read_text())["bin"]["mortarmq-worker"]
    worker = start(nodejs, ROOT / "clients/typescript" / command, "shop.mjs")
    main = start(nodejs, "main.mjs")
    assert (main.wait(120), main.log.read_text()) == (0, "42\n")
    worker.terminate()
    assert worker.wait(60) == 0


def test_django_with_the_backport():
    # The tests leave tables behind.
    subprocess.run([f"{os.environ['POSTGRES_BIN']}/createdb", "backport"], check=True)
    python = python_with_tools()
    variables = django_variables(python, BACKPORT) | {"USES_BACKPORT": "1", "PGDATABASE": "backport"}

    files = sorted(ROOT.glob("clients/python/tests/test_django*.py"))
    command = [python, "-m", "pytest", "--quiet", "-p", "mortarmq.pytest_plugin", *files]
    assert subprocess.run(command, cwd=ROOT / "clients/python", env=variables).returncode == 0


@pytest.mark.parametrize("apps", [[], ["django_tasks"]])
def test_unsupported_backport_is_refused_by_name(apps):
    """As in Wagtail, a library declares a task with the backport, which need not be in `INSTALLED_APPS`."""
    program = f"""
from django.conf import settings
settings.configure(INSTALLED_APPS={apps}, TASKS=dict(default=dict(BACKEND="mortarmq.django.tasks.Backend")))
from django_tasks import task
@task()
def index(): pass
"""
    python = python_with_tools()
    variables = django_variables(python, "0.11.0")
    output = subprocess.run([python, "-c", program], env=variables, capture_output=True, text=True).stderr
    assert "ImproperlyConfigured: mortarmq needs django-tasks 0.12 or later, and 0.11.0 is installed" in output


def test_reference_lists_the_tested_versions():
    section = (ROOT / "docs/reference/clients.md").read_text().partition("## Tested versions")[2].partition("\n## ")[0]
    rows = {cells[1]: cells[-2].split(", ") for line in section.splitlines() if (cells := line.split("|"))[1:]}

    tested = {
        "Python": [PYTHON],
        "Node.js": (OLDEST_NODE, NEWEST_NODE),
        "Django": [DJANGO],
        "`django-tasks`": [BACKPORT],
    }
    for name, versions in tested.items():
        assert {it.strip() for it in rows[f" {name} "]} == {it.rpartition(".")[0] for it in versions}
