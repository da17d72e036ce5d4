"""The manual's recipes for FastAPI, Fastify, Express, NestJS and pino run as they are written."""

import json
import shlex

import pytest

from clients.test_manual import RECIPES, direct_calls, shell
from installs import ROOT, install_once, python_stack
from mortarmq import Client

__all__ = ["shell"]

NODE_PACKAGES = (
    "fastify@5.12.10 express@5.3.0 pino@10.4.0 "
    "@nestjs/common@12.9.0 @nestjs/core@12.9.0 reflect-metadata@0.2.2 rxjs@7.8.2 @types/node@26.6.13"
)

# Each program requests a job from its server, which is `web`, and prints the job's result.
REQUESTS = {
    "fastify": """
        const { job } = (await web.inject({ method: "POST", url: "/users/anna" })).json();
        await app.drain();
        console.log((await web.inject(`/jobs/${job}`)).json().result);
    """,
    "express": """
        const server = await new Promise((resolve) => { const it = web.listen(0, "127.0.0.1", () => resolve(it)); });
        const response = await fetch(`http://127.0.0.1:${server.address().port}/users/anna`, { method: "POST" });
        const { job } = await response.json();
        server.close();
        await app.drain();
        console.log((await app.job(job).status()).result);
    """,
}

# A malformed id, an unknown one, and two that the clients refuse to send.
IDS_WITHOUT_A_JOB = ["nonsense", "00000000-0000-8000-8000-000000000001", "%2E%2E", ""]

MAIL_MODULE = """
import { Injectable, Module } from "@nestjs/common";

@Injectable()
class Greeting {
  text = "welcome";
}

@Injectable()
export class MailService {
  constructor(private readonly greeting: Greeting) {}

  welcome(user: string) {
    return `${this.greeting.text}, ${user}`;
  }
}

@Module({ providers: [Greeting, MailService] })
export class MailModule {}
"""


@pytest.fixture
def node_project(shell, tmp_path):
    """The recipes for Node.js, beside the client and the frameworks."""
    script = f'cd "$1" && echo {{}} >package.json && npm install --ignore-scripts --no-audit {NODE_PACKAGES}'
    shell.save(RECIPES, "javascript")
    for package in (install_once("recipes-node", "", script) / "node_modules").glob("[!.]*"):
        (tmp_path / "node_modules" / package.name).symlink_to(package)
    return shell


def fastapi_python():
    return python_stack("recipes-python", "fastapi==0.171.0", "httpx==0.29.0", "pytest==9.2.0")


def test_fastapi(shell):
    python = fastapi_python()
    shell.save(RECIPES, "python")

    assert "1 passed" in shell.run(f"{shlex.quote(str(python))} -m pytest -p mortarmq.pytest_plugin test_api.py")


@pytest.mark.parametrize("server", REQUESTS)
def test_route_enqueues_a_job(node_project, server):
    imports = f'import {{ web }} from "./{server}.mjs"; import {{ app }} from "./jobs.mjs";'

    assert node_project.evaluate("javascript", imports + REQUESTS[server]) == "welcome, anna\n"


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_route_returns_404_for_an_id_without_a_job(node_project, language):
    node_project.save(RECIPES, "python")
    paths = json.dumps([f"/jobs/{it}" for it in IDS_WITHOUT_A_JOB])

    if language == "python":
        program = f"""
from fastapi.testclient import TestClient
from api import api
with TestClient(api, raise_server_exceptions=False) as web:
    print(*(web.get(path).status_code for path in {paths}))
"""
        statuses = node_project.run(shlex.join([str(fastapi_python()), "-c", program]))
    else:
        program = f"""
            import {{ web }} from "./fastify.mjs";
            for (const path of {paths}) console.log((await web.inject(path)).statusCode);
        """
        statuses = node_project.evaluate(language, program)

    assert statuses.split() == ["404"] * len(IDS_WITHOUT_A_JOB)


def test_task_uses_a_provider_of_nestjs(node_project, tmp_path):
    node_project.save(RECIPES, "ts")
    (tmp_path / "mail.module.ts").write_text(MAIL_MODULE)
    compiler = shlex.quote(str(ROOT / "clients/typescript/node_modules/.bin/tsc"))
    options = "--strict --skipLibCheck --target es2022 --module nodenext --types node --outDir dist"
    node_project.run(f"{compiler} {options} --experimentalDecorators --emitDecoratorMetadata tasks.ts")

    worker = node_project.worker("node_modules/.bin/mortarmq-worker dist/tasks.js")
    with worker, Client(node_project.url, token="") as client:
        client.create_topic("shop.welcome", preset="jobs", exist_ok=True)
        job = client.publish("shop.welcome", {"user": "anna"})
        assert client.job(job.id, wait=60)["result"] == "welcome, anna"


def test_pino_logs_have_the_job_id(node_project):
    program = """
        import { app, ship } from "./logs.mjs";
        console.log(JSON.stringify({ enqueued: (await ship.enqueue({ order: 17 })).id }));
        await app.drain();
    """
    records = [json.loads(line) for line in node_project.evaluate("javascript", program).splitlines()]

    (job_id,) = (it["enqueued"] for it in records if "enqueued" in it)
    assert [it["jobId"] for it in records if it.get("msg") == "shipped order 17"] == [job_id]


def test_direct_call_passes_the_logger_and_compiles(node_project, tmp_path):
    program = f'import pino from "pino"; import {{ ship }} from "./logs.mjs"; await {direct_calls()[1]};'
    assert "shipped order 17" in node_project.evaluate("javascript", program)

    # The recipe is JavaScript, so its input has no type.
    recipe = (tmp_path / "logs.mjs").read_text()
    (tmp_path / "logs.mts").write_text(recipe.replace("({ order },", "({ order }: { order: number },"))
    (tmp_path / "call.mts").write_text(program)
    compiler = shlex.quote(str(ROOT / "clients/typescript/node_modules/.bin/tsc"))
    options = "--strict --skipLibCheck --target es2022 --module nodenext --types node --noEmit"
    node_project.run(f"{compiler} {options} call.mts")
