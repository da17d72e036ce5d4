"""Compares the rates of two builds on one node, under each protocol, with TLS and with a schema.

The builds take turns, each time on a new node. For HTTP and SQS each runs its own `mortarmq bench`, and
otherwise both get the same client.
"""

import argparse
import json
import os
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path

from amqp_load import Load, connect, encode_publish, measure

from harness.nodes import Node, running
from harness.rates import print_ratios

SECONDS = 1
ORDER = {"id": 7, "customer": "anna@example.com", "items": [{"sku": f"A-{n}", "count": n} for n in range(1, 8)]}
ITEM_SCHEMA = {"properties": {"sku": {"pattern": "^[A-Z]-[0-9]+$"}, "count": {"type": "integer", "minimum": 1}}}
ORDER_SCHEMA = {
    "type": "object",
    "required": ["id", "items"],
    "properties": {"id": {"type": "integer"}, "customer": {"maxLength": 100}, "items": {"items": ITEM_SCHEMA}},
}

# The rate of each phase, in messages per second.
type Rates = dict[str, float]


class TlsNode(Node):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, tls_cert="mortarmq-cert.pem", tls_key="mortarmq-key.pem")
        self.cli("init").check_returncode()

    def is_ready(self, query: str = "") -> bool:
        return self.cli("broker", "ready", "--tls-ca", "mortarmq-ca.pem").returncode == 0


def wire(binary: str, directory: Path, *, tls: bool = False, flags: tuple[str, ...]) -> Rates:
    node = TlsNode(directory) if tls else Node(directory)
    node.binary = binary
    target = ["--server", node.address("client"), *(["--tls-ca", "mortarmq-ca.pem"] if tls else [])]

    with running(node):
        rows = node.rows("bench", *target, "--seconds", str(SECONDS), "--runs", "1", *flags)
    return {row["phase"]: float(row["per_s"]) for row in rows}


def own_bench(binary: str, directory: Path, *, profile: str, phases: tuple[str, ...]) -> Rates:
    command = [binary, "bench", "--profile", profile, "--phase", *phases, "--seconds", str(SECONDS), "--runs", "1"]
    environment = os.environ | {"TMPDIR": str(directory)}
    done = subprocess.run([*command, "--no-floors", "--json"], env=environment, capture_output=True, check=True)
    return {row["phase"]: float(row["per_s"]) for row in map(json.loads, done.stdout.splitlines())}


def amqp(binary: str, directory: Path, *, has_schema: bool = False) -> Rates:
    node = Node(directory, amqp=True)
    node.binary = binary

    with running(node), connect(node.amqp_url) as connection:
        connection.channel().queue_declare("orders", durable=True)
        if has_schema:
            (directory / "schema.json").write_text(json.dumps(ORDER_SCHEMA))
            node.cli("schemas", "set", "orders", "schema.json").check_returncode()

        publish = encode_publish("", "orders", json.dumps(ORDER).encode())
        return {"publish": measure(node.amqp_url, Load(1, 512), [publish], "orders", SECONDS)}


LOADS: dict[str, Callable[[str, Path], Rates]] = {
    "wire": partial(wire, flags=("--phase", "publish", "batch", "consume")),
    "wire-64x1": partial(wire, flags=("--phase", "publish", "--producers", "64", "--outstanding", "1")),
    "tls": partial(wire, tls=True, flags=("--phase", "publish")),
    "http": partial(own_bench, profile="http", phases=("http-produce", "http-batch-100")),
    "sqs": partial(own_bench, profile="sqs", phases=("sqs-send",)),
    "amqp": amqp,
    "schema": partial(amqp, has_schema=True),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", help="absolute path of the other build")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--load", nargs="+", choices=LOADS, default=LOADS)
    arguments = parser.parse_args()
    if arguments.rounds < 2:
        parser.error("a standard error needs at least 2 rounds")

    builds = [("baseline", arguments.baseline), ("this", os.environ["MORTARMQ_BINARY"])]
    for load in arguments.load:
        phases: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        for _ in range(arguments.rounds):
            for name, binary in builds:
                os.sync()
                with tempfile.TemporaryDirectory() as directory:
                    for phase, rate in LOADS[load](binary, Path(directory)).items():
                        phases[phase][name].append(rate)
            builds.reverse()

        for phase, rates in phases.items():
            print(f"{load}: {phase}")
            print_ratios(rates, "baseline", digits=2)


if __name__ == "__main__":
    main()
