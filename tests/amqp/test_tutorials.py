"""The six patterns of RabbitMQ's tutorials, with each client library. Every program prints what it has received."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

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


def test_the_example_of_the_guide(url):
    guide = (Path(__file__).parents[2] / "docs/guides/amqp.md").read_text()
    example = guide.split("```python")[1].split("```")[0]
    default_url = "amqp://guest:guest@127.0.0.1:5672"
    assert default_url in example

    assert subprocess.check_output([sys.executable, "-c", example.replace(default_url, url)]) == b"b'order 1'\n"
