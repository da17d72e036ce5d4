"""The tasks example of the TypeScript README runs from an installed package, and serves jobs that Python publishes."""

import os
import re
import subprocess
from pathlib import Path

from mortarmq import Client
from mortarmq.testing import Broker

SOURCE = Path(__file__).parents[2] / "clients/typescript"


def test_readme_tasks(tmp_path):
    def run(*command, cwd=tmp_path):
        return subprocess.run(command, cwd=cwd, env=variables, stdout=subprocess.PIPE, text=True, check=True).stdout

    variables = {name: value for name, value in os.environ.items() if name != "MORTARMQ_TOKEN"}
    tarball = run("npm", "pack", "--silent", "--pack-destination", tmp_path, cwd=SOURCE).strip()
    (tmp_path / "package.json").write_text("{}")
    run("npm", "install", f"./{tarball}")

    with Broker() as broker, Client(broker.url, token="") as client:
        examples = re.findall(r"^```javascript\n(.*?)^```", (SOURCE / "README.md").read_text(), re.M | re.S)
        for name, example in zip(["tasks.mjs", "enqueue.mjs"], examples, strict=True):
            (tmp_path / name).write_text(example.replace("http://127.0.0.1:7191", broker.url))

        command = ["node_modules/.bin/mortarmq-worker", "tasks.mjs"]
        with subprocess.Popen(command, cwd=tmp_path, env=variables) as worker:
            try:
                assert run("node", "enqueue.mjs") == "5\n"
                assert client.job(client.publish("add", {"a": 20, "b": 22}), wait=60)["result"] == 42
            finally:
                worker.terminate()
        assert worker.returncode == 0
