"""The two clients agree on the requests that they send, and on the variables that they read."""

import os
import re
import string
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Node
from mortarmq import Client
from mortarmq.testing import Broker

TYPESCRIPT = Path(__file__).parents[2] / "clients/typescript"


def test_a_batch_that_both_clients_send_with_one_idempotency_key_is_stored_once():
    keys = [f"a{character}b" for character in string.punctuation + " \né😀"]
    program = """
        import { Client } from "mortarmq";
        const [url, ...keys] = process.argv.slice(1);
        for (const idempotencyKey of keys) await new Client(url).publishBatch("t", [{ value: 1 }], { idempotencyKey });
    """
    with Broker() as broker, Client(broker.url) as client:
        client.create_topic("t", partitions=1)
        command = ["node", "--input-type=module", "--eval", program, broker.url, *keys]
        subprocess.run(command, cwd=TYPESCRIPT, check=True)
        assert len(client.peek("t")) == len(keys)
        assert [key for key in keys if not client.publish_batch("t", [1], idempotency_key=key)[0].deduplicated] == []


@pytest.mark.parametrize("command", ["init", "serve"])
def test_printed_variables_suffice(tmp_path, request, command):
    node = Node(tmp_path / "with space")
    printed = node.cli("init").stdout.replace("127.0.0.1:7191", node.address("http"))
    node.config = tomllib.loads((node.directory / "mortarmq.toml").read_text()) | node.config
    del node.config["listen_sqs"]

    request.addfinalizer(node.kill)
    node.start()
    log = node.directory / "log"
    until(lambda: "\nready\n" in log.read_text())

    if command == "serve":
        token = re.search(r"MORTARMQ_TOKEN=\S+", printed)[0]
        printed = f"  export {token}\n{log.read_text()}"
    exports = "\n".join(line for line in printed.splitlines() if line.startswith("  export "))
    assert f"MORTARMQ_URL=https://{node.address('http')}" in exports

    script = f"""{exports}
        "$0" -c 'from mortarmq import Client; Client().create_topic("t")'
        node --input-type=module --eval 'import {{ Client }} from "mortarmq"; await new Client().publish("t", 1)'
    """
    variables = {name: value for name, value in os.environ.items() if not name.startswith("MORTARMQ_")}
    subprocess.run(["sh", "-ec", script, sys.executable], cwd=TYPESCRIPT, env=variables, check=True)
