"""The examples of the README and of the guides run as they are written.

A block that starts with a file's name in a comment is saved under that name. The `text` blocks of a guide are the
outputs of its first programs, in both languages.
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness import until
from mortarmq import Client
from mortarmq.testing import Broker

ROOT = Path(__file__).parents[2]
GUIDES_WITH_OUTPUT = sorted(page.name for page in ROOT.glob("docs/guides/*.md") if "```text" in page.read_text())
WORKERS = {"python": "python -m mortarmq worker {}:app", "javascript": "node_modules/.bin/mortarmq-worker {}.mjs"}
PROGRAMS = {"python": "python {}.py", "javascript": "node {}.mjs"}

DJANGO_GUIDE = "docs/clients/django.md"
DJANGO_ADDITIONS = {
    "mysite/settings.py": 'INSTALLED_APPS += ["shop", "django_tasks"]\nALLOWED_HOSTS = ["testserver"]\n',
    "mysite/urls.py": 'from shop.views import pay\nurlpatterns += [path("pay/<int:order_id>", pay)]\n',
    "shop/models.py": """
class Payment(models.Model):
    order_id = models.IntegerField()
    amount = models.IntegerField()
""",
    "shop/tests.py": """
from .models import Payment

class PayTest(TestCase):
    def test_pay(self):
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/pay/17")
        assert Payment.objects.count() == 1
""",
    # Replaces pytest-django, which would load itself into every other suite and take over its databases.
    "conftest.py": """
import django, pytest
django.setup()
from django.db import transaction
from django.test import Client, TestCase

@pytest.fixture
def db():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)

@pytest.fixture
def client():
    return Client()

@pytest.fixture
def django_capture_on_commit_callbacks():
    return TestCase.captureOnCommitCallbacks
""",
}


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


@pytest.fixture
def shell(tmp_path):
    """Saves the examples that start with a file's name, and runs commands beside them and an empty broker."""

    class Shell:
        def save(self, page, language):
            """Returns the names of the files without their suffixes. A file that exists is extended."""
            if language == "javascript":
                (tmp_path / "package.json").write_text("{}")
                self.run(f"npm install --silent {shlex.quote(str(ROOT / 'clients/typescript'))}")

            names = []
            for example in blocks(page, language):
                if named := re.match(r"(?:#|//) (([\w/]+)\.\w+)\n", example):
                    with (tmp_path / named[1]).open("a") as file:
                        file.write(example)
                    names.append(named[2])
            return names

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
        Shell.url, Shell.variables = broker.url, variables
        yield Shell()


def test_first_screen_of_the_readme(shell):
    shell.save("README.md", "python")
    (commands,) = (block for block in blocks("README.md", "sh") if "worker" in block)
    worker, enqueue = commands.splitlines()

    # `--dev` needs the default address, so `.ci/check-release` runs it in a network of its own.
    with shell.worker(worker.removesuffix(" --dev &")):
        assert shell.run(enqueue).strip() == enqueue.rpartition("# ")[2] == "42"


@pytest.mark.parametrize("language", PROGRAMS)
def test_first_task(shell, language):
    shell.save("docs/guides/tasks.md", language)

    with shell.worker(WORKERS[language].format("shop")):
        assert shell.run(PROGRAMS[language].format("order")) == "42\n"
    if language == "python":
        assert "1 passed" in shell.run("python -m pytest -p mortarmq.pytest_plugin test_shop.py")
    else:
        assert "# pass 1" in shell.run("node --test-reporter tap test_shop.mjs")


@pytest.mark.parametrize("language", PROGRAMS)
@pytest.mark.parametrize("guide", GUIDES_WITH_OUTPUT)
def test_guide_prints_its_output(shell, guide, language):
    outputs = blocks(f"docs/guides/{guide}", "text")
    programs = shell.save(f"docs/guides/{guide}", language)[: len(outputs)]

    assert [shell.run(PROGRAMS[language].format(program)) for program in programs] == outputs


@pytest.mark.parametrize("language", PROGRAMS)
def test_idempotent_task(shell, language, tmp_path):
    shell.save("docs/guides/transactions.md", language)
    if language == "javascript":
        (tmp_path / "node_modules/pg").symlink_to(ROOT / "clients/typescript/node_modules/pg")
        # The other suites use the same server.
        subprocess.run([f"{os.environ['POSTGRES_BIN']}/createdb", "transactions_guide"], check=True)
        shell.variables["PGDATABASE"] = "transactions_guide"

    assert shell.run(PROGRAMS[language].format("payments")) == "paid 100\n"


@pytest.mark.parametrize("language", PROGRAMS)
def test_schedules(shell, language):
    shell.save("docs/guides/schedules.md", language)

    with shell.worker(WORKERS[language].format("reports")), Client(shell.url, token="") as client:
        assert shell.run(PROGRAMS[language].format("later")) == "sent\n"
        until(client.schedules)
        assert client.job(client.run_schedule("report", "task"), wait=60)["result"] == "sent"


@pytest.fixture
def django_site(shell, tmp_path):
    """The project of the Django guide, with the model and the route that it assumes."""
    shell.run("python -m django startproject mysite .")
    shell.run("python -m django startapp shop")
    shell.save(DJANGO_GUIDE, "python")
    for name, text in DJANGO_ADDITIONS.items():
        with (tmp_path / name).open("a") as file:
            file.write(text)

    # The page's instructions for the backport, which the tests use.
    for file in tmp_path.rglob("*.py"):
        file.write_text(re.sub(r"(?<!\.)django\.tasks", "django_tasks", file.read_text()))
    shell.run("python manage.py makemigrations shop")
    shell.run("python manage.py migrate shop")

    assignment, worker = blocks(DJANGO_GUIDE, "sh")[0].split(maxsplit=1)
    shell.variables.update([assignment.split("=")])
    return worker


def in_django(shell, program):
    return shell.run(f"python manage.py shell --verbosity 0 --command {shlex.quote(program)}")


def test_django(shell, django_site):
    enqueue, delay = (block for block in blocks(DJANGO_GUIDE, "python") if not block.startswith("#"))

    with shell.worker(django_site), Client(shell.url, token="") as client:
        assert in_django(shell, enqueue + delay) == "42\n"
        assert len(list(client.list_jobs("django.default", "delayed"))) == 1


def test_periodic_django_task_has_the_default_priority(shell, django_site):
    assert any("cron=" in block for block in blocks(DJANGO_GUIDE, "python"))

    with shell.worker(django_site), Client(shell.url, token="") as client:
        (schedule,) = until(client.schedules)
        assert client.job(client.run_schedule(schedule["topic"], "task"), wait=60)["state"] == "acked"
        job_id = client.peek("django.default", partition=100)[0].id

    program = f"from shop.tasks import total; print(total.get_result({job_id!r}).task.priority)"
    assert in_django(shell, program) == "0\n"


def test_django_tests_leave_the_development_broker_alone(shell, django_site):
    (command,) = (block for block in blocks(DJANGO_GUIDE, "sh") if "manage.py test" in block)

    assert "Found 1 test" in shell.run(command)
    assert "1 passed" in shell.run("python -m pytest -p mortarmq.pytest_plugin test_orders.py")
    with Client(shell.url, token="") as client:
        assert not list(client.list_topics())


def test_tracing(shell):
    (python,), (typescript,) = (blocks("docs/clients/tracing.md", language) for language in ("python", "ts"))
    shell.run(shlex.join(["python", "-c", python]))

    # In the package's own directory, its name and its optional dependency both resolve.
    subprocess.run(["node", "--input-type=module", "--eval", typescript], cwd=ROOT / "clients/typescript", check=True)


def test_guide_needs_no_broker_terms():
    assert not re.search(r"\b(partition|sequence|lease)", (ROOT / "docs/guides/tasks.md").read_text(), re.I)


@pytest.mark.parametrize(
    ("language", "program", "suffix"), [("python", sys.executable, "py"), ("javascript", "node", "mjs")]
)
def test_outbox_guide(outbox, node, tmp_path, language, program, suffix):
    for example in blocks("docs/guides/outbox.md", language):
        (tmp_path / example.split()[1]).write_text(example)
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/mortarmq").symlink_to(ROOT / "clients/typescript")
    (tmp_path / "node_modules/pg").symlink_to(ROOT / "clients/typescript/node_modules/pg")
    outbox.db.execute("DROP TABLE mortarmq_outbox; CREATE TABLE orders (id int); CREATE TABLE shipments (id int)")

    # The guide's commands find the binary under test, and psql, by their names.
    (tmp_path / "mortarmq").symlink_to(os.environ["MORTARMQ_BINARY"])
    variables = {
        "PATH": f"{tmp_path}:{os.environ['POSTGRES_BIN']}:{os.environ['PATH']}",
        "PYTHONPATH": os.environ["PYTHONPATH"],
        "XDG_CONFIG_HOME": str(node.directory),
        "DATABASE_URL": outbox.url,
        "MORTARMQ_URL": node.url,
        "MORTARMQ_SERVER": node.address("client"),
        "MORTARMQ_ADMIN": node.address("admin"),
    }

    def start(*command):
        process = outbox.stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=variables))
        outbox.stack.callback(process.kill)
        return process

    *setup, relay = blocks("docs/guides/outbox.md", "sh")[0].splitlines()
    assert start("bash", "-ec", "\n".join(setup)).wait() == 0
    start("bash", "-c", f"exec env {relay}")
    start(program, f"ship.{suffix}")
    assert start(program, f"order.{suffix}").wait() == 0
    assert until(lambda: outbox.db.execute("SELECT id FROM shipments").fetchall()) == [(17,)]
