"""The worker that runs only while it has jobs. Run it with `python -m mortarmq worker gpu:app --exit-when-idle 60`.

It is an entry module of its own, so its schedule and limits stay while only the other worker runs.
"""

from mortarmq.tasks import App

app = App(name="blog")


@app.task(cron="0 3 * * *", max_leases=1, max_attempts=2)
def reindex() -> str:
    # A real application computes the embeddings of its posts here.
    return "indexed"
