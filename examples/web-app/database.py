"""The database of the web application and its workers. It has a row for each job that has succeeded or died."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager


@contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    """Commits at the end of the block, or rolls back after an exception."""
    with closing(sqlite3.connect(os.environ.get("DATABASE", "words.db"))) as db, db:
        # `words` is NULL for a dead job.
        db.execute("CREATE TABLE IF NOT EXISTS outcomes (job_id TEXT PRIMARY KEY, words INTEGER)")
        yield db
