"""The packed TypeScript client works in Jest, in Next.js, in bundles and in every module system."""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import urllib.request
from pathlib import Path

import pytest

from harness import until
from installs import ROOT, install_once
from mortarmq import Client

PROGRAMS = Path(__file__).parent / "node"
TYPES = "@types/node@26.6.13 @types/pg@8.23.1 @opentelemetry/api@1.10.0"
STACKS = {
    "jest": "jest@30.5.2",
    "next-14": "next@14.2.35 react@18.3.1 react-dom@18.3.1",
    "next-16": "next@16.5.3 react@19.3.1 react-dom@19.3.1",
    "node-tools": f"publint@0.3.25 @arethetypeswrong/cli@0.18.6 esbuild@0.28.2 typescript@7.1.2 {TYPES}",
    "typescript-5": f"typescript@5.9.3 {TYPES}",
}


@pytest.fixture(scope="module")
def tarball(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tarball")
    # `.ci/stacks` has built the client.
    command = ["npm", "pack", "--silent", "--ignore-scripts", "--pack-destination", directory]
    subprocess.run(command, cwd=ROOT / "clients/typescript", check=True)
    return next(directory.iterdir())


class Project:
    """Has the tarball in its own `node_modules`, and finds the packages of a stack in that of its parent."""

    def __init__(self, directory, url):
        self.directory = directory
        path = f"{directory.parent / 'node_modules/.bin'}:{os.environ['PATH']}"
        self.variables = {"PATH": path, "MORTARMQ_URL": url, "NEXT_TELEMETRY_DISABLED": "1"}

    def run(self, *command):
        environment = os.environ | self.variables
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(command, cwd=self.directory, env=environment, **output)
        assert done.returncode == 0, done.stdout[-4000:]
        return done.stdout


@pytest.fixture
def create(tarball, node):
    directories = []

    def create(stack, programs):
        script = f'cd "$1" && echo {{}} >package.json && npm install --ignore-scripts --no-audit {STACKS[stack]}'
        directories.append(directory := Path(tempfile.mkdtemp(dir=install_once(stack, "", script))))
        shutil.copytree(PROGRAMS / programs, directory, dirs_exist_ok=True)
        (directory / "package.json").write_text("{}")

        project = Project(directory, node.url)
        project.run("npm", "install", "--no-audit", "--no-package-lock", tarball)
        return project

    yield create
    for directory in directories:
        shutil.rmtree(directory)


def test_the_package_passes_its_linters(create, tarball):
    project = create("node-tools", "types")
    project.run("publint", "run", "--strict", tarball)
    project.run("attw", "--no-definitely-typed", tarball)


@pytest.mark.parametrize("module", ["commonjs", "node16"])
@pytest.mark.parametrize("stack", ["typescript-5", "node-tools"])
def test_typescript_compiles_commonjs(create, stack, module):
    project = create(stack, "types")
    files = ["tasks.cts", "mixed.mts"] if module == "node16" else ["tasks.cts"]
    project.run("tsc", "--strict", "--declaration", "--target", "es2022", "--module", module, "--types", "node", *files)
    assert project.run("node", "tasks.cjs") == "function,function,function\n"


@pytest.mark.parametrize("output", ["cjs", "esm"])
def test_a_minified_bundle_keeps_its_leases_and_the_names_of_errors(create, output):
    project = create("node-tools", "bundle")
    file = "bundle.cjs" if output == "cjs" else "bundle.mjs"
    project.run(
        "esbuild", "worker.js", "--bundle", "--minify", "--platform=node", f"--format={output}", f"--outfile={file}"
    )
    shutil.rmtree(project.directory / "node_modules")

    printed = project.run("node", file)
    assert "result: timed-out\n" in printed
    assert "error: NotFoundError\n" in printed


def test_jest_runs_tasks_on_the_test_broker(create, node):
    printed = create("jest", "jest").run("jest", "--testTimeout=60000")
    assert "5 passed, 5 total" in printed
    assert "Warning" not in printed
    assert "did not exit" not in printed
    assert Client(node.url).list_topics() == []


@pytest.mark.parametrize("packaging", ["bundled", "external"])
@pytest.mark.parametrize("stack", ["next-14", "next-16"])
def test_next_builds_and_caches_no_status(create, start, node, stack, packaging):
    project = create(stack, "next")
    client = Client(node.url)
    client.create_topic("double", preset="jobs")
    first = client.publish("double", 1).id
    project.variables |= {"PACKAGING": packaging, "JOB": first}
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        # The build must need no broker.
        built = project.run("env", f"MORTARMQ_URL=http://127.0.0.1:{port}", "next", "build")
    assert "mortarmq" not in built.replace(str(project.directory), ""), built

    server = start("next", "start", "-H", "127.0.0.1", "-p", str(port), cwd=project.directory, **project.variables)
    until(lambda: "Ready" in server.log.read_text())

    def call(path, body=None):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", body) as response:
            return response.read().decode()

    def states():
        return [json.loads(call(path)) for path in ["/fixed", *(f"/jobs/{job}" for job in jobs)]]

    jobs = [json.loads(call("/jobs", body)) for body in [b"21", b"-1"]]
    assert states() == ["pending"] * 3
    assert "the job is pending" in call("/")

    assert call("/drain", b"") == "3"
    assert states() == ["done", "done", "dead"]
    assert "the job is done" in call("/")
    assert "MortarMQWarning" not in server.log.read_text()
