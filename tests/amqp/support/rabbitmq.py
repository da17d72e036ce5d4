"""A real RabbitMQ with its management plugin, for the tests that compare with it or connect to it."""

import base64
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import until
from harness.nodes import Response, free_port, request


def basic_login(user: str, password: str) -> dict[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"}


class RabbitMQ:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ports = {name: free_port() for name in ("amqp", "management", "distribution", "epmd")}
        self.amqp_url = f"amqp://guest:guest@127.0.0.1:{self.ports['amqp']}"
        self.programs = Path(os.environ["AMQP_TOOLS"]) / "rabbitmq/conda/bin"
        self.environment = {
            "PATH": f"{self.programs}:{os.environ['PATH']}",
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "ERL_EPMD_PORT": str(self.ports["epmd"]),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_DIST_PORT": str(self.ports["distribution"]),
            "RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(directory / "data"),
            "RABBITMQ_LOG_BASE": str(directory),
            "RABBITMQ_LOGS": "-",
            # Idle schedulers would otherwise spin, and take the processors from the other tests.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none",
        }

    def api(self, method: str, target: str) -> Response:
        return request(self.ports["management"], method, target, headers=basic_login("guest", "guest"))

    def shell(self, script: str) -> None:
        """Runs commands in which `rabbitmqctl` and `rabbitmq-plugins` address this broker."""
        subprocess.run(["bash", "-ec", script], env=self.environment, cwd=self.directory, check=True, timeout=120)

    def is_ready(self) -> bool:
        return "Server startup complete" in (self.directory / "log").read_text()


@contextmanager
def running_rabbitmq(directory: Path) -> Iterator[RabbitMQ]:
    """Runs one on an empty directory for the length of a block."""
    # Erlang's distribution port accepts connections on every interface, and lets them run code.
    interfaces = [name for _, name in socket.if_nameindex()]
    assert interfaces == ["lo"], "RabbitMQ needs a network with only loopback; use `.ci/amqp BINARY long`"

    broker = RabbitMQ(directory)
    (directory / "plugins").write_text("[rabbitmq_management].")
    (directory / "rabbitmq.conf").write_text(
        f"listeners.tcp.default = 127.0.0.1:{broker.ports['amqp']}\n"
        f"management.tcp.port = {broker.ports['management']}\n"
        "collect_statistics_interval = 500\n"
    )

    with (
        (directory / "log").open("wb") as log,
        # RabbitMQ would otherwise start epmd as a daemon, which outlives it.
        subprocess.Popen([broker.programs / "epmd"], env=broker.environment) as epmd,
        subprocess.Popen(
            [broker.programs / "rabbitmq-server"], env=broker.environment, stdout=log, stderr=log, process_group=0
        ) as server,
    ):
        try:
            until(lambda: server.poll() is not None or broker.is_ready(), timeout_s=120, interval_s=0.2)
            assert server.poll() is None, (directory / "log").read_text()[-4000:]
            yield broker
        finally:
            epmd.kill()
            if server.poll() is None:
                os.killpg(server.pid, signal.SIGKILL)
