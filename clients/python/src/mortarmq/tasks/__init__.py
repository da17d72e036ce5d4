"""Runs functions in the background.

    app = App()

    @app.task(timeout=60)
    def resize(image: UUID, width: int) -> str: ...

    print(resize.enqueue(image, width=200).result(timeout=30))

`python -m mortarmq worker MODULE:app` runs the jobs. Each task has a topic of its name, and all state is in the broker.
"""

from ..errors import Postpone, Reject, Retry
from . import step
from ._runner.execution import current_job
from .app import App
from .events import JobEvent
from .job import Job, JobFailedError, Progress, ResultUnavailableError, SignalResult
from .listing import DeadJob, ListedJob
from .middleware import RunningJob, provide
from .schedule import Schedule
from .store import DirectoryStore, Store
from .task import AsyncTask, Enqueuer, OutboxEnqueuer, RemoteTask, Task
from .worker import TaskWorker

__all__ = [
    "App",
    "AsyncTask",
    "DeadJob",
    "DirectoryStore",
    "Enqueuer",
    "Job",
    "JobEvent",
    "JobFailedError",
    "ListedJob",
    "OutboxEnqueuer",
    "Postpone",
    "Progress",
    "Reject",
    "RemoteTask",
    "ResultUnavailableError",
    "Retry",
    "RunningJob",
    "Schedule",
    "SignalResult",
    "Store",
    "Task",
    "TaskWorker",
    "current_job",
    "provide",
    "step",
]
