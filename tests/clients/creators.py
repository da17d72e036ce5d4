"""Every way to create a topic. Each function takes a node, a name and settings, and creates one partition."""

import json
import socket
import struct
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pika

from harness.nodes import Node, request
from mortarmq import Client

TYPESCRIPT = Path(__file__).parents[2] / "clients/typescript"
NODE_JS = ("node", "--input-type=module", "--eval")
CONNECT, DECLARE, OK = 0x01, 0x02, 0x09

type Settings = Mapping[str, object]


def cli(node: Node, name: str, settings: Settings, flags: tuple[str, ...] = ()) -> None:
    pairs = [f"--set={key}={value}" for key, value in settings.items()]
    node.rows("topics", "create", name, "--partitions=1", *pairs, *flags)


def cli_child(node: Node, name: str, settings: Settings) -> None:
    http(node, f"{name}.parent", {})
    cli(node, name, settings, ("--parent", f"{name}.parent"))


def wire(node: Node, name: str, settings: Settings) -> None:
    options = json.dumps(settings).encode()
    connect = struct.pack(">BBHHIB", CONNECT, 1, 0, 0, 0, 0)
    declare = struct.pack(f">BH{len(name)}sHHI", DECLARE, len(name), name.encode(), 1, 0, len(options)) + options

    with socket.create_connection(("127.0.0.1", node.ports["client"])) as stream, stream.makefile("rb") as replies:
        for frame in (connect, declare):
            stream.sendall(len(frame).to_bytes(4) + frame)
            reply = replies.read(int.from_bytes(replies.read(4)))
            assert reply[0] == OK, reply


def topology(node: Node, name: str, settings: Settings, **fields: object) -> None:
    lines = [f"{key} = {json.dumps(value)}" for key, value in {"partitions": 1, **fields, **settings}.items()]
    file = node.directory / f"{name}.toml"
    file.write_text("\n".join([f'[topics."{name}"]', *lines]))
    node.rows("topology", "apply", str(file))


def http(node: Node, name: str, settings: Settings, **fields: object) -> None:
    node.http("POST", "/v1/topics", {"name": name, "partitions": 1, **fields, **settings})


def console(node: Node, name: str, settings: Settings) -> None:
    """Sends the request of the dialog "Create a topic", which `tests/console` checks in a browser."""
    body = json.dumps({"name": name, "preset": "standard", "partitions": 1, **settings}).encode()
    headers = {"Content-Type": "application/json", "Origin": node.console.rstrip("/"), "Sec-Fetch-Site": "same-origin"}
    response = request(node.ports["admin"], "POST", "/v1/topics", body, headers)
    assert response.status == 201, response.body


def python(node: Node, name: str, settings: Mapping[str, Any]) -> None:
    with Client(node.url, timeout=120) as client:
        client.create_topic(name, partitions=1, **settings)


def typescript(node: Node, name: str, settings: Settings) -> None:
    program = """
        import { Client } from "mortarmq";
        const [url, name, settings] = process.argv.slice(1);
        const client = new Client({ urls: url, timeoutMs: 120_000 });
        await client.createTopic(name, { partitions: 1, ...JSON.parse(settings) });
    """
    subprocess.run([*NODE_JS, program, node.url, name, json.dumps(settings)], cwd=TYPESCRIPT, check=True)


def sqs(node: Node, name: str, settings: Settings) -> None:
    """`CreateQueue` has no attributes for the settings, so they are changed afterward."""
    attributes = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
    call_sqs(node, "CreateQueue", QueueName=name, Attributes=attributes)
    if settings:
        node.http("PATCH", f"/v1/topics/{name}", settings)


def amqp(node: Node, name: str, settings: Settings) -> None:
    """As with SQS, the settings are changed afterward."""
    with connect_amqp(node) as connection:
        connection.channel().queue_declare(name)
    if settings:
        node.http("PATCH", f"/v1/topics/{name}", settings)


def dead_letters(node: Node, name: str, settings: Settings) -> None:
    """Creates the source of `$dlq.SOURCE`, the only kind of topic that the broker creates by itself."""
    http(node, name.removeprefix("$dlq."), settings)


def connect_amqp(node: Node) -> Any:
    return pika.BlockingConnection(pika.URLParameters(f"{node.amqp_url}?socket_timeout=120&stack_timeout=120"))


def call_sqs(node: Node, action: str, **parameters: object) -> Any:
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
    response = request(node.ports["sqs"], "POST", "/", json.dumps(parameters).encode(), headers)
    assert response.status == 200, response.body
    return response.json()
