"""A web application that submits jobs, reports their status and cancels them. See docs/guides/web-app.md."""

from flask import Flask, request, url_for
from flask.typing import ResponseReturnValue

from database import transaction
from mortarmq import ConflictError, InvalidRequestError, JobConflictError, MortarMQError, NotFoundError
from mortarmq.views import Job
from tasks import count_words, queue

DELAY_MAX_S = 86_400

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 100_000


@app.post("/jobs")
def submit() -> ResponseReturnValue:
    body = request.get_json()
    if not isinstance(body, dict) or not isinstance(body.get("text"), str) or body.keys() - {"text", "delay"}:
        return {"error": "expected an object with `text` and an optional `delay`"}, 400

    delay = body.get("delay", 0)
    if not isinstance(delay, int | float) or not 0 <= delay <= DELAY_MAX_S:
        return {"error": f"delay must be from 0 to {DELAY_MAX_S} seconds"}, 400

    # A caller that repeats its key, as after a double click or a timeout, gets the same job.
    job = count_words.options(delay=delay, idempotency_key=request.headers.get("Idempotency-Key")).enqueue(body["text"])
    return {"url": url_for("status", job_id=job.id)}, 202


@app.get("/jobs/<job_id>")
def status(job_id: str) -> ResponseReturnValue:
    # The job's `last_error` can have secrets, so it is not for the caller.
    job = find(job_id)
    return {"state": job["state_name"], "attempts": job["attempts"], "words": job.get("result")}


@app.delete("/jobs/<job_id>")
def cancel(job_id: str) -> ResponseReturnValue:
    find(job_id)
    return {"state": queue.job(job_id).cancel()["state_name"]}


@app.get("/totals")
def totals() -> ResponseReturnValue:
    with transaction() as db:
        jobs, done, words = db.execute("SELECT count(*), count(words), ifnull(sum(words), 0) FROM outcomes").fetchone()
    return {"done": done, "failed": jobs - done, "words": words}


def find(job_id: str) -> Job:
    # An id is no secret, and can name a job of any task. A real application also checks whose job it is.
    job = queue.job(job_id).status()
    if job["topic"] != count_words.name:
        raise NotFoundError("the job belongs to another task")
    return job


@app.errorhandler(MortarMQError)
@app.errorhandler(ValueError)
def report_error(error: Exception) -> ResponseReturnValue:
    if isinstance(error, JobConflictError):
        return {"error": "the job is running or has ended", "state": error.job["state_name"]}, 409
    if isinstance(error, ConflictError) and error.code == "JOB_CONFLICT":
        return {"error": "the Idempotency-Key is that of another job, or of a canceled one"}, 409
    if isinstance(error, NotFoundError):
        return {"error": "no such job"}, 404
    if isinstance(error, InvalidRequestError | ValueError):
        app.logger.info("invalid request: %r", error)
        return {"error": "the text, the job's id or the Idempotency-Key is invalid"}, 400

    app.logger.error("the broker failed: %s", error)
    return {"error": "try again, with the same Idempotency-Key"}, 503
