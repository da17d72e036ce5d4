"""The state that an app shares with its tasks and jobs: the definitions, the code around them, and the clients."""

import os
import threading
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from .. import _test_brokers
from ..client import AsyncClient, Client
from ._definition import Definition
from ._remote import Remote
from ._results import close_results
from ._storage import Storage
from .middleware import Middleware

if TYPE_CHECKING:
    from ..django._project import Project

_VARIABLES = ("MORTARMQ_URL", "MORTARMQ_TOKEN", "MORTARMQ_TLS_CA")
_registries: WeakValueDictionary[object, Registry] = WeakValueDictionary()
_NEEDS_NAME = (
    "an app without a name would run the jobs of other programs on a broker that has credentials or is on another "
    'host; write `App(name=None)` to keep its topics, or `App(name="shop")` for topics of its own, which leaves '
    "waiting jobs behind"
)


class Registry:
    def __init__(self, client: Client | None, name: str | None, storage: Storage, *, is_local_only: bool) -> None:
        self.name = name
        self.storage = storage
        self.backend = ""
        """The alias in Django's `TASKS`, if this is the app of a backend."""
        self.declared_name = name
        """The app's name in the broker. A backend of Django has one that does not prefix its tasks."""
        self.project: Project | None = None
        """Keeps other projects out of its topics and jobs, if this is the app of a backend."""
        self.former_topics: dict[str, str] = {}
        """The task that takes the unsent jobs of each topic that a backend of Django has left for a prefix."""
        self.is_local_only = is_local_only
        self.definitions: dict[str, Definition] = {}
        """The tasks that its workers serve."""
        self.remotes: dict[str, Remote] = {}
        self.middleware: list[Middleware] = []
        """The outermost is first."""
        self.start_hooks: list[Callable[[], object]] = []
        self.stop_hooks: list[Callable[[], object]] = []
        self.dead_handlers: list[Callable[..., object]] = []
        """The `on_dead` handlers for all tasks."""
        self.runners: dict[object, Collection[str]] = {}
        """The tasks of each runner in this process, which has read their middleware and handlers at its start."""
        self.waiting_parents: dict[tuple[str, str], tuple[str, ...]] = {}
        """The jobs that `drain` has left in a `step.wait`, by id and group, with the ids that they wait for."""
        self.waiting_for_signals: set[str] = set()
        """The ids of the jobs that `drain` has left in a `step.wait_for_signal` without a timeout."""
        self._given = client
        self._defaults: dict[tuple[str | None, ...], Client] = {}
        """By the values of the environment variables."""
        self._test_clients: dict[str, Client] = {}
        """By the URL of their test broker."""
        self._last_used: Client | None = None
        # An `AsyncClient` serves one event loop at a time, and each thread may run its own.
        self._thread = threading.local()
        _registries[object()] = self

    @staticmethod
    def all() -> list[Registry]:
        """Those of this process, the newest last."""
        # Other threads change the dictionary, and `valuerefs` copies it in one step.
        return [registry for reference in _registries.valuerefs() if (registry := reference())]

    @property
    def client(self) -> Client:
        """An app is created at import, before a test starts its broker, so this follows the environment."""
        client = self._given or self._default_client()
        if not (test_urls := _test_brokers.urls()):
            _test_brokers.refuse_inside_test()
        elif not set(client._nodes.urls) <= set(test_urls):
            client = self._test_client(test_urls[-1], client)

        if client is not self._last_used:
            if self.is_local_only and not client._nodes.is_private():
                raise RuntimeError(_NEEDS_NAME)
            self._switch_to(client)
        return client

    @property
    def async_client(self) -> AsyncClient:
        client = self.client
        current: AsyncClient | None = getattr(self._thread, "client", None)
        if current is None or current._nodes is not client._nodes:
            current = self._thread.client = client._to_async()
        return current

    def find(self, topic: str) -> Definition | None:
        """A task or a remote."""
        return self.definitions.get(topic) or self.remotes.get(topic)

    def all_tasks(self) -> list[Definition]:
        """The tasks and the remotes."""
        return [*self.definitions.values(), *self.remotes.values()]

    def owns(self, topic: str) -> bool:
        """A sender need not define the task, so its topic's name may decide. Every task of Django has a dot."""
        if topic in self.definitions:
            return True
        return topic.startswith(f"{self.name}.") if self.name else bool(self.backend) or "." not in topic

    def refuse_if_running(self, decorator: str, task: str | None = None) -> None:
        """Without a `task`, the decorator applies to all."""
        if any(task is None or task in served for served in self.runners.copy().values()):
            remedy = "use it when the app is imported"
            raise RuntimeError(f"{decorator} would have no effect on the running worker; {remedy}")

    def close(self) -> None:
        for client in filter(None, [self._given, *self._defaults.values(), *self._test_clients.values()]):
            _close(client)

    async def aclose(self) -> None:
        if client := vars(self._thread).pop("client", None):
            await client.aclose()
        self.close()

    def _default_client(self) -> Client:
        variables = tuple(map(os.environ.get, _VARIABLES))
        return self._defaults.get(variables) or self._defaults.setdefault(variables, Client())

    def _test_client(self, url: str, replaced: Client) -> Client:
        if url not in self._test_clients:
            client = Client(url, token="", tls_ca="", timeout=replaced._nodes.timeout, tracing=replaced._tracing)
            self._test_clients.setdefault(url, client)
        return self._test_clients[url]

    def _switch_to(self, client: Client) -> None:
        """Forgets what was learned from the previous broker."""
        previous = self._last_used
        self._last_used = client
        if previous is None:
            return

        self.waiting_parents.clear()
        self.waiting_for_signals.clear()
        for definition in self.all_tasks():
            definition.forget_topic()
        if previous is not self._given:
            _close(previous)


def _close(client: Client) -> None:
    client.close()
    close_results(client)
