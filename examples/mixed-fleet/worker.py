"""The worker that is always on. Run it with `python -m mortarmq worker worker:app`."""

from mortarmq.tasks import App, step

app = App(name="blog")


@app.remote
def reindex() -> str:
    """Its function is in gpu.py, whose libraries this worker does not load."""
    raise NotImplementedError


def draft(subject: str) -> str:
    # A real application streams these words from a model.
    words = f"All about {subject}".split()
    for word in words:
        step.emit(word)
    return " ".join(words)


@app.task
def write_post(subject: str) -> str | None:
    """Returns the text if its author approves it."""
    text = step.run("draft", draft, subject)
    if not step.wait_for_signal("review", "approval", bool):
        return None

    step.start("reindex", reindex)
    return text
