"""The background work of app.py. Run it with `python -m mortarmq worker tasks:queue`."""

from collections.abc import Iterator
from sqlite3 import Connection

from database import transaction
from mortarmq import Client
from mortarmq.tasks import App, DeadJob, Reject, RunningJob, current_job, provide

# The short timeout bounds a web request during an outage.
queue = App(Client(timeout=6), name="words")


@queue.middleware
def session(job: RunningJob) -> Iterator[Connection]:
    """Commits the writes of an attempt before its ack, and undoes them if it fails."""
    with transaction() as db:
        yield db


@queue.task(timeout=60)
def count_words(text: str, db: Connection = provide(session)) -> int:  # noqa: B008
    if not text.strip():
        raise Reject("the text is empty")

    words = len(text.split())
    # A job can run twice, or succeed after it was dead, so this replaces an earlier outcome.
    db.execute("INSERT OR REPLACE INTO outcomes VALUES (?, ?)", [current_job().id, words])
    return words


@count_words.on_dead
def record_failure(job: DeadJob, db: Connection = provide(session)) -> None:  # noqa: B008
    # A handler can run twice, or after a retry of its job has succeeded, so this keeps an earlier outcome.
    db.execute("INSERT OR IGNORE INTO outcomes VALUES (?, NULL)", [job.id])
