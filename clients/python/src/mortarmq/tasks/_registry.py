"""The state that an app shares with its tasks and jobs: the definitions and the clients."""

import os
import threading

from ..client import AsyncClient, Client
from ._definition import Definition
from ._results import close_results
from ._successors import Successors

_VARIABLES = ("MORTARMQ_URL", "MORTARMQ_TOKEN", "MORTARMQ_TLS_CA")


class Registry:
    def __init__(self, client: Client | None) -> None:
        self.definitions: dict[str, Definition] = {}
        self.successors = Successors()
        self._given = client
        self._defaults: dict[tuple[str | None, ...], Client] = {}
        """By the values of the environment variables."""
        # An `AsyncClient` serves one event loop at a time, and each thread may run its own.
        self._thread = threading.local()

    @property
    def client(self) -> Client:
        """An app is created at import, before a test starts its broker, so the default follows the environment."""
        if self._given:
            return self._given

        variables = tuple(map(os.environ.get, _VARIABLES))
        if variables not in self._defaults:
            self.close()
            self._defaults.setdefault(variables, Client())
        return self._defaults[variables]

    @property
    def async_client(self) -> AsyncClient:
        client = self.client
        current: AsyncClient | None = getattr(self._thread, "client", None)
        if current is None or current._nodes is not client._nodes:
            current = self._thread.client = client._to_async()
        return current

    def close(self) -> None:
        for client in [self._given] if self._given else list(self._defaults.values()):
            client.close()
            close_results(client)

    async def aclose(self) -> None:
        if client := vars(self._thread).pop("client", None):
            await client.aclose()
        self.close()
