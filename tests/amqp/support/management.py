"""A node with the listener for RabbitMQ's management API."""

from pathlib import Path
from typing import Any

from harness.nodes import Node, Response, free_port, request

from .rabbitmq import basic_login


class ManagedNode(Node):
    def __init__(self, directory: Path, **config: Any) -> None:
        super().__init__(directory, amqp=True, **config)
        self.ports["management"] = free_port()
        self.config["listen_management"] = self.address("management")

    def api(self, method: str, target: str, login: tuple[str, str] | None = ("guest", "guest")) -> Response:
        return request(self.ports["management"], method, target, headers=basic_login(*login) if login else {})
