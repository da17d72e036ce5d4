"""The background work of app.py. Run it with `python -m mortarmq worker tasks:queue`."""

from mortarmq import Client
from mortarmq.tasks import App, Reject

# The short timeout bounds a web request during an outage.
queue = App(Client(timeout=6))


@queue.task(timeout=60)
def count_words(text: str) -> int:
    if not text.strip():
        raise Reject("the text is empty")
    return len(text.split())
