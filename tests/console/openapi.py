"""Prints the binary's OpenAPI document, from which the console's types are generated."""

import tempfile
from pathlib import Path

from harness.nodes import Node, running

with tempfile.TemporaryDirectory() as directory:
    node = Node(Path(directory))
    with running(node):
        print(node.http("GET", "/v1/openapi.json").body.decode())
