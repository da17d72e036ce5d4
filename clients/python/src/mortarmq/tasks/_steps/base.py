"""The steps of one run of a function. Every method blocks, and the asyncio forms call them through `offload`."""

import asyncio
import functools
import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, TypeVar

from ...errors import Reject
from ...message import check_str
from .._runner.execution import Suspension
from .._status import PROGRESS, WAITING_FOR
from ..job import Job
from .saved import MISSING, Values

if TYPE_CHECKING:
    from ..task import Enqueuer

T = TypeVar("T")
Payload = dict[str, object]

POLL_INTERVAL = 0.005
_NAME_BYTES_MAX = 200
_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_THREADS_MAX = 16

inside_run: ContextVar["Steps | None"] = ContextVar("mortarmq_inside_run", default=None)
"""Is set while the function of `step.run` runs."""


class Steps(ABC):
    """Any thread of the function may call the methods."""

    def __init__(self, values: Values) -> None:
        self.values = values
        self.running = 0
        """How many steps are between `begin` and `end`."""
        self._is_pausing = False
        """Whether a `sleep` or `wait` is among them."""
        self.tasks: list[asyncio.Task[Any]] = []
        """The asyncio task of each running step that has one."""
        self._is_finishing = False
        """Whether the function has ended, and its running steps are awaited."""
        self._names: dict[str, bool] = {}
        """Those that this run has used, each with whether it belongs to `save`."""
        self._lock = threading.RLock()

    def begin(self, name: str, *, pauses: bool = False, is_cursor: bool = False) -> None:
        check_name(name)
        if inside_run.get() is self and not is_cursor:
            raise RuntimeError(f"the step {name!r} is inside the function of another, which a resume would skip")

        with self._lock:
            if self._is_finishing and inside_run.get() is not self:
                raise RuntimeError(f"the step {name!r} begins after the task's function has ended")
            if pauses and self._is_pausing:
                raise RuntimeError(f"{name!r}: a job cannot have two sleeps or waits at once; wait for all jobs in one")
            if name in self._names and not (is_cursor and self._names[name]):
                raise ValueError(f"this run uses the name {name!r} twice; in a loop, add the index to the name")

            self._before_step()
            self._names[name] = is_cursor
            self._is_pausing |= pauses
            self.running += 1

    def end(self, *, pauses: bool) -> None:
        with self._lock:
            self._is_pausing &= not pauses
            self.running -= 1

    def finish(self) -> None:
        """Waits for the steps that outlast the function. They would not be saved, and could overlap their retries."""
        self._is_finishing = True
        try:
            while self.running and not self._is_abandoned():
                time.sleep(POLL_INTERVAL)
        finally:
            self._is_finishing = False

    async def afinish(self) -> None:
        """As `finish`. If the job must stop, it cancels the steps, because they are in other asyncio tasks."""
        self._is_finishing = True
        try:
            while self.running and not self._is_abandoned():
                await asyncio.sleep(POLL_INTERVAL)
        finally:
            loop = asyncio.get_running_loop()
            canceled = {task for task in self.tasks.copy() if task.get_loop() is loop and task.cancel()}
            while canceled.intersection(self.tasks):
                await asyncio.sleep(POLL_INTERVAL)
            self._is_finishing = False

    def find(self, name: str, kind: str) -> Any:
        """Returns the saved value of a step, or `MISSING`."""
        if (saved := self.values.get(name)) is MISSING:
            return MISSING

        is_tagged = isinstance(saved, dict) and "$step" in saved
        if (saved_kind := saved["$step"] if is_tagged else "value") != kind:
            raise Reject(f"{name!r} was saved by another kind of step ({saved_kind}); give the new step a new name")
        return saved["value"] if is_tagged and kind == "value" else saved

    def save(self, name: str, value: object) -> None:
        """It must follow `find`."""
        is_ambiguous = isinstance(value, dict) and "$step" in value
        self.values.put(name, {"$step": "value", "value": value} if is_ambiguous else value)
        self.values.flush()

    async def offload(self, method: Callable[..., T], *arguments: object) -> T:
        """Calls a method on a thread. No cancellation can stop it halfway, as between an enqueue and its save."""
        return await asyncio.wrap_future(self._threads.submit(copy_context().run, method, *arguments))

    async def offload_pause(self, method: Callable[..., T], *arguments: object) -> T:
        """Lets the steps that were gathered with this one begin first. The thread could suspend the job before them."""
        await asyncio.sleep(0)
        return await self.offload(method, *arguments)

    @functools.cached_property
    def _threads(self) -> ThreadPoolExecutor:
        # The jobs may fill the event loop's own executor.
        return ThreadPoolExecutor(_THREADS_MAX, "mortarmq")

    def check_lease(self) -> None:  # noqa: B027
        """Raises if the job was told to stop."""

    def release_if_stopping(self) -> None:  # noqa: B027
        """Suspends the job if its worker is stopping."""

    def suspension(self) -> Suspension | None:
        """A new exception for the suspension that a step has begun, if any."""
        return None

    def _is_abandoned(self) -> bool:
        """Whether the values of the running steps can no longer be saved."""
        return False

    def _before_step(self) -> None:  # noqa: B027
        """Is called when a step begins, before it counts as running."""

    @abstractmethod
    def sleep(self, name: str, duration_ms: int) -> None: ...

    @abstractmethod
    def start(self, name: str, task: "Enqueuer[..., Any]", payloads: Sequence[Payload]) -> list[Job[Any]]: ...

    @abstractmethod
    def wait(self, name: str, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        """Returns the result or the error of each job."""


def check_name(name: str) -> None:
    check_str("the name of a step", name)
    if name in (PROGRESS, WAITING_FOR) or name.startswith("$"):
        raise ValueError(f"the name {name!r} is reserved, as are {PROGRESS}, {WAITING_FOR} and all that start with $")
    if not name or _CONTROLS.search(name):
        raise ValueError(f"{name!r} cannot name a step: it is empty or has a control character")
    if len(name.encode()) > _NAME_BYTES_MAX:
        raise Reject(f"the name {name[:40]!r}... exceeds the limit of {_NAME_BYTES_MAX} bytes")
