"""The clients' own tests, on each supported version of their runtimes and of Django's tasks."""

import json
import os
import subprocess

import pytest

from installs import (
    EARLY_NODE,
    NEWEST_NODE,
    NEWEST_PYTHON,
    OLDEST_NODE,
    OLDEST_PYTHON,
    ROOT,
    install_once,
    python_with,
    runtime,
)

# Python, Django and django-tasks. The default run has Django 5.2 with django-tasks 0.12.
DJANGO_VERSIONS = [
    (OLDEST_PYTHON, "4.2.30", "0.7.0"),
    (OLDEST_PYTHON, "5.2.20", "0.8.1"),
    (OLDEST_PYTHON, "5.2.20", "0.9.0"),
    (OLDEST_PYTHON, "5.2.20", "0.10.0"),
    (OLDEST_PYTHON, "5.2.20", "0.11.0"),
    (NEWEST_PYTHON, "6.0.11", None),
    (NEWEST_PYTHON, "6.1.4", None),
    (NEWEST_PYTHON, "6.1.4", "0.12.0"),
]


def python_with_tools(version):
    return python_with(f"tools-{version}", version, "--no-deps", "--requirement", "tests/requirements.txt")


def django_variables(python, django, backport):
    """The environment in which these releases hide those of the tools."""
    packages = [f"Django=={django}", *([f"django-tasks=={backport}"] if backport else [])]
    script = f'"{python}" -m pip install --quiet --no-compile --no-deps --target "$1" {" ".join(packages)}'
    directory = install_once(f"django-{django}-{backport}", "", script)
    return os.environ | {"PYTHONPATH": f"{directory}:{os.environ['PYTHONPATH']}"}


@pytest.fixture
def run_python_tests(request):
    """The tests leave tables behind, so each run gets a database of its own."""

    def run(python, *arguments, variables=os.environ):
        subprocess.run([f"{os.environ['POSTGRES_BIN']}/createdb", request.node.name], check=True)
        command = [python, "-m", "pytest", "--quiet", "-p", "mortarmq.pytest_plugin", *arguments]
        variables = variables | {"PGDATABASE": request.node.name}
        assert subprocess.run(command, cwd=ROOT / "clients/python", env=variables).returncode == 0

    return run


@pytest.mark.parametrize("version", [OLDEST_PYTHON, NEWEST_PYTHON])
def test_python(run_python_tests, version):
    run_python_tests(python_with_tools(version))


@pytest.mark.parametrize("version", [OLDEST_NODE, NEWEST_NODE])
def test_nodejs(version):
    database = f"nodejs-{version}"
    subprocess.run([f"{os.environ['POSTGRES_BIN']}/createdb", database], check=True)
    variables = os.environ | {"PATH": f"{runtime(f'nodejs={version}')}:{os.environ['PATH']}", "PGDATABASE": database}

    assert subprocess.check_output(["node", "--version"], env=variables, text=True) == f"v{version}\n"
    script = "node --test --test-reporter spec --test-timeout 120000 test/*.test.js"
    assert subprocess.run(script, shell=True, cwd=ROOT / "clients/typescript", env=variables).returncode == 0


def test_early_nodejs_runs_a_job(node, start, tmp_path):
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/mortarmq").symlink_to(ROOT / "clients/typescript")
    (tmp_path / "shop.mjs").write_text("""
import { App } from "mortarmq/tasks";
export const app = new App();
export const double = app.task("double", { timeoutMs: 60_000 }, async ({ number }) => 2 * number);
""")
    program = 'import { double } from "./shop.mjs"; console.log(await (await double.enqueue({ number: 21 })).result());'
    (tmp_path / "main.mjs").write_text(program)

    nodejs = runtime(f"nodejs={EARLY_NODE}") / "node"
    command = json.loads((ROOT / "clients/typescript/package.json").read_text())["bin"]["mortarmq-worker"]
    worker = start(nodejs, ROOT / "clients/typescript" / command, "shop.mjs")
    main = start(nodejs, "main.mjs")
    assert (main.wait(120), main.log.read_text()) == (0, "42\n")
    worker.terminate()
    assert worker.wait(60) == 0


@pytest.mark.parametrize(("version", "django", "backport"), DJANGO_VERSIONS)
def test_django(run_python_tests, version, django, backport):
    python = python_with_tools(version)
    variables = django_variables(python, django, backport) | ({"USES_BACKPORT": "1"} if backport else {})
    run_python_tests(python, *sorted(ROOT.glob("clients/python/tests/test_django*.py")), variables=variables)


@pytest.mark.parametrize(
    ("version", "django", "backport", "needed"),
    [(OLDEST_PYTHON, "5.2.20", "0.6.1", "0.7"), (NEWEST_PYTHON, "6.1.4", "0.9.0", "0.10")],
)
def test_unsupported_backport_is_refused_by_name(version, django, backport, needed):
    """As in Wagtail, a library declares a task with the backport, which is not in `INSTALLED_APPS`."""
    program = """
from django.conf import settings
settings.configure(TASKS={"default": {"BACKEND": "mortarmq.django.tasks.Backend"}})
from django_tasks import task
@task()
def index(): pass
"""
    python = python_with_tools(version)
    variables = django_variables(python, django, backport)
    output = subprocess.run([python, "-c", program], env=variables, capture_output=True, text=True).stderr
    assert f"ImproperlyConfigured: mortarmq needs django-tasks {needed} or later, and {backport} is installed" in output


def test_reference_lists_the_tested_versions():
    section = (ROOT / "docs/reference/clients.md").read_text().partition("## Tested versions")[2].partition("\n## ")[0]
    rows = {cells[1]: cells[-2].split(", ") for line in section.splitlines() if (cells := line.split("|"))[1:]}
    pythons, djangos, backports = zip(*DJANGO_VERSIONS, strict=True)

    tested = {
        "Python": pythons,
        "Node.js": (EARLY_NODE, OLDEST_NODE, NEWEST_NODE),
        "Django": djangos,
        "`django-tasks`": backports,
    }
    for name, versions in tested.items():
        assert {it.strip() for it in rows[f" {name} "]} == {it.rpartition(".")[0] for it in versions if it}
