"""The examples of the README and of the guides run as they are written.

A block that starts with a file's name in a comment is saved under that name. The `text` blocks of a guide are the
outputs of its first programs, in both languages. The recipes that need a framework run in `tests/stacks`.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from harness import until
from harness.nodes import free_port
from mortarmq import Client
from mortarmq.testing import Broker

ROOT = Path(__file__).resolve().parents[2]
GUIDES_WITH_OUTPUT = sorted(page.name for page in ROOT.glob("docs/guides/*.md") if "```text" in page.read_text())
WORKERS = {"python": "python -m mortarmq worker {}:app", "javascript": "node_modules/.bin/mortarmq-worker {}.mjs"}
PROGRAMS = {"python": "python {}.py", "javascript": "node {}.mjs"}
EVALUATORS = {"python": ["python", "-c"], "javascript": ["node", "--input-type=module", "--eval"]}

RECIPES = "docs/guides/recipes.md"
PRODUCTION = "docs/guides/production.md"
FAULTY_APP = """
import asyncio
from mortarmq.tasks import App
app = App(name="shop")

@app.task
def welcome(): raise KeyError("template")

@app.task
async def export(): await asyncio.Event().wait()

@app.task
def resize(): pass
"""

DJANGO_GUIDE = "docs/clients/django.md"
DJANGO_ADDITIONS = {
    "mysite/settings.py": 'INSTALLED_APPS += ["shop"]\nALLOWED_HOSTS = ["testserver"]\n',
    "mysite/urls.py": 'from shop.views import pay\nurlpatterns += [path("pay/<int:order_id>", pay)]\n',
    "shop/models.py": """
class Payment(models.Model):
    order_id = models.IntegerField()
    amount = models.IntegerField()
""",
    # Replaces pytest-django, which would load itself into every other suite and take over its databases.
    "conftest.py": """
import django, pytest
django.setup()
from django.db import transaction
from django.test import Client

@pytest.fixture
def db():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)

@pytest.fixture
def client():
    return Client()
""",
}


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


@pytest.fixture
def shell(tmp_path):
    """Saves the examples that start with a file's name, and runs commands beside them and an empty broker.

    The commands find the binary under test by its name.
    """

    class Shell:
        def save(self, page, language):
            """Returns the names of the files without their suffixes. A file that exists is extended."""
            if language != "python" and not (tmp_path / "package.json").exists():
                (tmp_path / "package.json").write_text('{"type":"module"}')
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

        def evaluate(self, language, program):
            return self.run(shlex.join([*EVALUATORS[language], program]))

        @contextmanager
        def worker(self, command):
            with self.start(command) as process:
                try:
                    yield
                finally:
                    process.terminate()
            assert process.returncode == 0

    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/mortarmq").symlink_to(os.environ["MORTARMQ_BINARY"])

    # The examples must find the broker as a user's programs do, by the variables.
    with Broker(redirect_apps=False) as broker:
        variables = {**os.environ, "MORTARMQ_URL": broker.url, "MORTARMQ_ADMIN": broker.url, "MORTARMQ_TOKEN": ""}
        # The configuration directory hides the contexts of the person who runs the tests.
        variables |= {"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}", "XDG_CONFIG_HOME": str(tmp_path)}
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


@pytest.mark.parametrize("language", PROGRAMS)
def test_testing_guide_leaves_the_real_broker_alone(shell, language):
    shell.save("docs/guides/tasks.md", language)
    shell.save("docs/guides/testing.md", language)

    if language == "python":
        assert "1 passed" in shell.run("python -m pytest -p mortarmq.pytest_plugin test_shop.py")
    else:
        assert "# pass 1" in shell.run("node --test-reporter tap test_shop.mjs")
    with Client(shell.url, token="") as client:
        assert not list(client.list_topics())


@pytest.mark.parametrize("language", PROGRAMS)
@pytest.mark.parametrize("guide", GUIDES_WITH_OUTPUT)
def test_guide_prints_its_output(shell, guide, language):
    outputs = blocks(f"docs/guides/{guide}", "text")
    programs = shell.save(f"docs/guides/{guide}", language)[: len(outputs)]

    assert [shell.run(PROGRAMS[language].format(program)) for program in programs] == outputs


def test_commands_list_and_retry_a_dead_job(shell):
    shell.save("docs/guides/dead-letters.md", "python")
    list_dead, retry, retry_all = blocks("docs/guides/dead-letters.md", "sh")[0].splitlines()
    shell.run("python charge.py")

    for command in (retry, retry_all):
        shell.evaluate("python", "import charge; charge.app.drain(skip_delays=True, raise_errors=False)")
        rows = shell.run(list_dead).splitlines()
        assert all("the bank is down" in row for row in rows)

        shell.run(command.replace("ID", rows[0].split()[0]))
        assert len(shell.run(list_dead).splitlines()) == (len(rows) - 1 if command == retry else 0)


@pytest.mark.parametrize("language", PROGRAMS)
def test_schedules(shell, language):
    shell.save("docs/guides/schedules.md", language)

    with shell.worker(WORKERS[language].format("reports")), Client(shell.url, token="") as client:
        assert shell.run(PROGRAMS[language].format("later")) == "sent\n"
        until(client.schedules)
        assert client.job(client.run_schedule("report", "task"), wait=60)["result"] == "sent"

        assert shell.run(PROGRAMS[language].format("digests")) == "ann@example.com Asia/Tokyo\n"
        assert not list(client.schedules("digest"))


@pytest.mark.parametrize("language", PROGRAMS)
def test_worker_serves_the_tasks_of_other_modules(shell, language):
    shell.save(RECIPES, language)

    with shell.worker(WORKERS[language].format("worker")), Client(shell.url, token="") as client:
        until(lambda: list(client.list_topics()))
        job = client.publish("shop.welcome", {"user": "anna"})
        assert client.job(job.id, wait=60)["result"] == "welcome, anna"


def test_sqlalchemy_recipe_commits_the_attempt(shell, outbox):
    shell.save(RECIPES, "python")
    outbox.db.execute("CREATE TABLE users (name text, active boolean)")
    shell.variables["DATABASE_URL"] = "postgresql+psycopg://" + outbox.url.partition("://")[2]

    shell.evaluate("python", "from users import app, sign_up; sign_up('anna'); app.drain()")
    assert outbox.db.execute("SELECT * FROM users").fetchall() == [("anna", True)]


@pytest.fixture
def throttling_api():
    """A server that responds with 429. Yields its URL and the paths that were requested."""
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self):
            paths.append(self.path)
            self.send_response(429)
            self.send_header("Retry-After", "600")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield f"http://127.0.0.1:{server.server_port}", paths
        server.shutdown()


@pytest.mark.parametrize("language", PROGRAMS)
def test_one_429_holds_back_all_jobs(shell, throttling_api, language):
    programs = {
        "python": "from contacts import app, sync; [sync.enqueue(contact) for contact in range(3)]; app.drain()",
        "javascript": """
            import { sync } from "./contacts.mjs";
            import { app } from "./jobs.mjs";
            for (const contact of [0, 1, 2]) await sync.enqueue({ contact });
            await app.drain();
        """,
    }
    url, paths = throttling_api
    shell.save(RECIPES, language)
    shell.variables |= {"CRM_URL": url, "no_proxy": "*"}
    shell.evaluate(language, programs[language])

    assert len(paths) == 1
    with Client(shell.url, token="") as client:
        (postponed,) = (job for state in ("delayed", "retrying") for job in client.list_jobs("shop.sync", state))
        assert postponed["attempts"] == 0
        assert 500_000 < postponed["due_in_ms"] <= 600_000


def test_job_has_the_context_of_flask(shell):
    shell.save(RECIPES, "python")
    program = "from contexts import app, site_name; job = site_name.enqueue(); app.drain(); print(job.result(0))"
    assert shell.evaluate("python", program).strip() == "shop"


def test_python_logs_have_the_job_id(shell):
    shell.save(RECIPES, "python")
    program = """
import sys
sys.stderr = sys.stdout
from logs import app, ship
job = ship.enqueue(17)
app.drain()
print(job.id)
"""
    *records, job_id = shell.evaluate("python", program).splitlines()
    assert f"INFO {job_id} shipped order 17" in records


def direct_calls():
    """The testing guide's calls of the logging recipe's task, in Python and in TypeScript."""
    return re.findall(r"`(ship\(.*?)`", (ROOT / "docs/guides/testing.md").read_text())


def test_direct_call_passes_the_logger(shell):
    shell.save(RECIPES, "python")
    program = f"import logging, sys; sys.stderr = sys.stdout; from logs import ship; {direct_calls()[0]}"

    assert "shipped order 17" in shell.evaluate("python", program)


def compose_command(language, key, port):
    """A command of the Compose file, whose form for Node.js is the comment below it, with another health port."""
    (compose,) = (block for block in blocks(PRODUCTION, "yaml") if "services:" in block)
    python, node = re.search(rf"{key}: (\[.*)\n *# Node.js: (.*)", compose.replace("8080", str(port))).groups()
    return shlex.join(word for word in json.loads(python if language == "python" else node) if word != "CMD")


@pytest.mark.parametrize("language", PROGRAMS)
def test_production_worker_with_tokens_and_health_check(shell, language):
    enqueues = {
        "python": "from shop import welcome; print(welcome.enqueue('anna').id)",
        "javascript": 'import { welcome } from "./shop.mjs"; console.log((await welcome.enqueue({ user: "anna" })).id)',
    }
    shell.save(PRODUCTION, language)
    tokens, entries = {}, []
    for command in blocks(PRODUCTION, "sh")[0].splitlines():
        with shell.start(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            entry, notice = process.communicate()
        entries.append(json.loads(entry))
        tokens[entries[-1]["name"]] = max(notice.split(), key=len)

    def is_healthy():
        with shell.start(compose_command(language, "test", port), stderr=subprocess.DEVNULL) as check:
            return check.wait() == 0

    port = free_port()
    with Broker(redirect_apps=False, tokens=entries) as broker, Client(broker.url, token=tokens["web"]) as web:
        shell.variables |= {"MORTARMQ_URL": broker.url, "MORTARMQ_TOKEN": tokens["web"], "no_proxy": "*"}
        job_id = shell.evaluate(language, enqueues[language]).strip()
        assert not is_healthy()

        shell.variables["MORTARMQ_TOKEN"] = tokens["worker"]
        with shell.worker(compose_command(language, "command", port)):
            until(is_healthy)
            assert web.job(job_id, wait=60)["result"] == "welcome, anna"


@pytest.mark.parametrize("language", PROGRAMS)
def test_changed_task_runs_an_old_job(shell, language):
    programs = {
        "python": "import shop, shop_v2; job = shop.welcome.enqueue('anna'); shop_v2.app.drain(); print(job.result(0))",
        "javascript": """
            import { welcome } from "./shop.mjs";
            import { app } from "./shop_v2.mjs";
            const job = await welcome.enqueue({ user: "anna" });
            await app.drain();
            console.log((await job.status()).result);
        """,
    }
    shell.save(PRODUCTION, language)

    assert shell.evaluate(language, programs[language]) == "hello, anna\n"


def test_commands_of_the_diagnosis(shell, tmp_path):
    page = "docs/guides/diagnosing.md"
    (tmp_path / "shop.py").write_text(FAULTY_APP)
    shell.evaluate("python", "import shop; shop.welcome.enqueue(); shop.export.enqueue(); shop.resize.enqueue()")

    def rows_of(transcript):
        """Runs a transcript's command, whose rows must have the columns that the page shows."""
        command, columns, *_ = transcript.splitlines()
        rows = [json.loads(line) for line in shell.run(f"{command.removeprefix('$ ')} --json").splitlines()]
        assert all(set(columns.split()) <= set(row) for row in rows)
        return {row["task"]: row for row in rows}

    tasks, running_jobs = blocks(page, "log")
    list_failed, show_job = blocks(page, "sh")[0].splitlines()
    with shell.worker("python -m mortarmq worker shop:app --task welcome --task export --grace 0"):
        assert until(lambda: rows_of(tasks)["shop.welcome"]["error"]) == "KeyError: 'template'"
        assert rows_of(tasks)["shop.resize"]["status"] == "no worker"

        failed_id = until(lambda: shell.run(list_failed)).split()[0]
        assert "KeyError" in shell.run(show_job.replace("ID", failed_id))

        hung = until(lambda: rows_of(running_jobs).get("shop.export"))
        assert "canceled" in shell.run(f"mortarmq jobs cancel --running {hung['id']}")


@pytest.fixture
def django_site(shell, tmp_path):
    """The project of the Django guide, with the model and the route that it assumes."""
    shell.run("python -m django startproject mysite .")
    shell.run("python -m django startapp shop")
    shell.save(DJANGO_GUIDE, "python")
    for name, text in DJANGO_ADDITIONS.items():
        with (tmp_path / name).open("a") as file:
            file.write(text)

    shell.run("python manage.py makemigrations shop")
    shell.run("python manage.py migrate")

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
        assert client.job(client.run_schedule(schedule["topic"], "task"), wait=60)["state_name"] == "done"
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
    shell.evaluate("python", python)

    # In the package's own directory, its name and its optional dependency both resolve.
    subprocess.run(["node", "--input-type=module", "--eval", typescript], cwd=ROOT / "clients/typescript", check=True)


def job_guides():
    """The guides that the sections about jobs list, in the manual's table of contents."""
    sections = (ROOT / "docs/README.md").read_text().partition("## Send messages")[0]
    return sorted(set(re.findall(r"\((guides/[\w-]+\.md)", sections)))


@pytest.mark.parametrize("guide", job_guides())
def test_job_guide_needs_no_broker_terms(guide):
    code_and_link_targets = r"^```.*?^```|`[^`\n]*`|\]\([^)]*\)"
    prose = re.sub(code_and_link_targets, "", (ROOT / "docs" / guide).read_text(), flags=re.M | re.S)

    assert not re.findall(r"\b(?:partition|sequence|lease|topic|consumer|n?ack)(?:s|e?d)?\b", prose, re.I)


@pytest.mark.parametrize("language", PROGRAMS)
def test_outbox_guide(shell, outbox, tmp_path, language):
    shell.save("docs/guides/outbox.md", language)
    if language == "javascript":
        (tmp_path / "node_modules/pg").symlink_to(ROOT / "clients/typescript/node_modules/pg")
    outbox.db.execute("DROP TABLE mortarmq_outbox; CREATE TABLE orders (id int); CREATE TABLE shipments (id int)")
    shell.variables["DATABASE_URL"] = outbox.url
    shell.variables["PATH"] += f":{os.environ['POSTGRES_BIN']}"

    setup, relay = blocks("docs/guides/outbox.md", "sh")[0].splitlines()
    shell.run(shlex.join(["bash", "-ec", setup]))
    shell.run(PROGRAMS[language].format("order"))

    relay = shlex.join(["bash", "-c", f"exec env {relay}"])
    with shell.worker(relay), shell.worker(WORKERS[language].format("shipping")):
        assert until(lambda: outbox.db.execute("SELECT id FROM shipments").fetchall()) == [(17,)]
