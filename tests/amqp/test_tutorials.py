"""The six patterns of RabbitMQ's tutorials, with each client library. Every program prints what it has received."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.nodes import free_port

PROGRAMS = Path(__file__).parent / "programs"
TOOLS = os.environ.get("AMQP_TOOLS", "")
# The log would be mixed into the output.
NO_LOG = "-Dslf4j.provider=org.slf4j.helpers.NOP_FallbackServiceProvider"
JAVA = ["java", "--class-path", f"{TOOLS}/java/*"]
EXPECTED = """\
hello: world
work: 1 3 | 2 4
fanout: a.x b.x a.y
direct: b.x
topic: a.x a.y
rpc: PING
"""


@pytest.mark.parametrize(
    "command",
    [
        pytest.param([sys.executable, "with_pika.py"], id="pika"),
        pytest.param([sys.executable, "with_aio_pika.py"], id="aio-pika"),
        pytest.param(["node", "with_amqplib.cjs"], id="amqplib"),
        pytest.param([f"{TOOLS}/go/tutorials"], id="amqp091-go", marks=pytest.mark.long),
        pytest.param([*JAVA, NO_LOG, "java/WithSpring.java"], id="spring", marks=pytest.mark.long),
    ],
)
def test_patterns(url, command):
    assert subprocess.check_output([*command, url], cwd=PROGRAMS, text=True, timeout=120) == EXPECTED


@pytest.mark.long
def test_go_client_sees_clean_closes(url):
    output = subprocess.check_output([f"{TOOLS}/go/tutorials", "close", url], text=True, timeout=120)
    assert output == "0 of 300 failed\n"


@pytest.mark.long
@pytest.mark.parametrize("flags", ["", "--quorum-queue --confirm 100 --qos 200", "--ptxsize 10 --ctxsize 10 --qos 200"])
def test_perftest(node, name, flags):
    load = f"--exchange {name} --queue {name} -ad false --producers 2 --pmessages 2000 --cmessages 4000 {flags}"
    subprocess.run(
        [*JAVA, "com.rabbitmq.perf.PerfTest", "--uri", node.amqp_url, *load.split()], check=True, timeout=120
    )

    assert node.balance(name) == {"produced": 4000, "delivered": 4000}


@pytest.mark.parametrize(
    ("language", "command", "output"),
    [
        ("python", [sys.executable, "-c"], b"b'order 1'\n"),
        ("javascript", ["node", "--input-type=module", "--eval"], b"order 1\n"),
    ],
)
def test_the_example_of_the_guide(url, language, command, output):
    guide = (Path(__file__).parents[2] / "docs/guides/amqp.md").read_text()
    example = guide.split(f"```{language}")[1].split("```")[0]
    default_url = "amqp://guest:guest@127.0.0.1:5672"
    assert default_url in example

    assert subprocess.check_output([*command, example.replace(default_url, url)], cwd=f"{TOOLS}/node") == output


def test_the_secured_node_of_the_guide(tmp_path):
    guide = (Path(__file__).parents[2] / "docs/guides/amqp.md").read_text()
    block = guide.split("## Move a deployment")[1].split("```sh")[1].split("```")[0]
    port = free_port()
    init, listen, serve, export = block.replace("0.0.0.0:5673", f"127.0.0.1:{port}").strip().splitlines()

    (tmp_path / "mortarmq").symlink_to(os.environ["MORTARMQ_BINARY"])
    variables = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "SSL_CERT_FILE": "mortarmq-ca.pem",
        "MORTARMQ_DISK_RESERVE_BYTES": "0",
        "MORTARMQ_ADMIN": (admin := f"127.0.0.1:{free_port()}"),
        "MORTARMQ_LISTEN_ADMIN": admin,
        "MORTARMQ_LISTEN_CLIENT": "127.0.0.1:0",
        "MORTARMQ_LISTEN_HTTP": "127.0.0.1:0",
    }
    options = {"cwd": tmp_path, "env": variables, "text": True}
    secrets = subprocess.check_output(["bash", "-ec", f"{init.replace('HOST', 'localhost')}\n{listen}"], **options)
    token = re.search(r"^admin +(\S+)", secrets, re.M)[1]

    example = guide.split("```python")[1].split("```")[0]
    example = example.replace("amqp://guest:guest@127.0.0.1:5672", f"amqps://admin:{token}@localhost:{port}")
    with subprocess.Popen(serve.split()[:-1], stdout=subprocess.PIPE, **options) as node:
        try:
            assert "ready\n" in node.stdout
            assert subprocess.check_output([sys.executable, "-c", example], **options) == "b'order 1'\n"
            balance = f"{export.replace('THE_ADMIN_TOKEN', token)}; mortarmq balance"
            assert "orders" in subprocess.check_output(["bash", "-ec", balance], **options)
        finally:
            node.kill()
