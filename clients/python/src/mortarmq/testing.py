"""A real broker, and signals for direct calls. pytest has the fixtures `mortarmq_broker` and `mortarmq_client`."""

import json
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from . import _test_brokers
from ._broker import BrokerProcess, find_binary
from ._fork import process_id


class Broker:
    """One node on a free loopback port, with a temporary data directory. It runs for the length of a `with` block.

    Args:
        binary: The `mortarmq` executable. Defaults to `MORTARMQ_BINARY`, then to that of the package
            `mortarmq-server`, and then to the one on the `PATH`.
        redirect_apps: While it runs, every `App` that does not point at a test broker uses the newest one, without
            its credentials or TLS, also in child processes. Pass `False` to reach it through a proxy.
        config: Keys of the node's configuration. A relative `data_dir` is inside the temporary directory.
    """

    url: str
    """The address for a client. It stays the same after a restart."""

    def __init__(
        self, binary: str | os.PathLike[str] | None = None, *, redirect_apps: bool = True, **config: object
    ) -> None:
        self._binary = find_binary(binary)
        listeners = dict.fromkeys(("listen_client", "listen_admin", "listen_http"), "127.0.0.1:0")
        self._config: dict[str, object] = {**listeners, "data_dir": "data", "disk_reserve_bytes": 0, **config}
        self._redirects_apps = redirect_apps
        self._process: BrokerProcess | None = None
        self._owner = process_id()

    def __enter__(self) -> Self:
        self._owner = process_id()
        self._directory = Path(tempfile.mkdtemp(prefix="mortarmq-")).absolute()
        try:
            self.restart()
        except BaseException:
            self._remove()
            raise

        if self._redirects_apps:
            _test_brokers.add(self.url)
        else:
            _test_brokers.without_redirect.add(self)
        return self

    def __exit__(self, *exception: object) -> None:
        if self._owner == process_id():
            _test_brokers.remove(self.url)
            _test_brokers.without_redirect.discard(self)
            self._remove()

    def kill(self) -> None:
        """Ends the node with SIGKILL, and keeps its data."""
        if self._owner != process_id():
            raise RuntimeError("only the process that started the broker can kill or restart it")

        if self._process:
            self._process.kill()
            self._process = None

    def restart(self) -> None:
        """Kills the node if it is running, and starts it on the same port and data."""
        self.kill()
        config = self._directory / "node.json"
        # With a relative path, the node would use the data of a node in the working directory.
        data = self._directory / str(self._config["data_dir"])
        config.write_text(json.dumps(self._config | {"data_dir": str(data)}))

        self._process = BrokerProcess(self._binary, ["--config", str(config)])
        self.url = self._process.url
        self._config["listen_http"] = self.url.partition("://")[2]

    def _remove(self) -> None:
        self.kill()
        shutil.rmtree(self._directory)


@contextmanager
def signals(values: Mapping[str, object]) -> Iterator[None]:
    """Gives the tasks that are called directly inside the block these signals. Under `drain`, use `Job.signal`."""
    # Every run of pytest imports this module, also in projects without tasks.
    from .tasks._signals import encode_signal
    from .tasks._steps.inline import supplied_signals

    with supplied_signals.set({**supplied_signals.get(), **{it: encode_signal(it, values[it]) for it in values}}):
        yield
