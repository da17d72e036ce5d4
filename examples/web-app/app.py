"""A web application that submits jobs, reports their status and cancels them. See docs/guides/web-app.md."""

from flask import Flask, request, url_for
from flask.typing import ResponseReturnValue

from mortarmq import Client, InvalidRequestError, JobConflictError, MortarMQError, NotFoundError
from worker import TOPIC, result_file

JOB_ROUTE = "/jobs/<int:partition>/<int(min=1):sequence>"
DELAY_MAX_S = 86_400

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 100_000

# One client serves all threads and forked processes. The short timeout bounds a request during an outage.
client = Client(timeout=6)
client.create_topic(TOPIC, exist_ok=True)


@app.post("/jobs")
def submit() -> ResponseReturnValue:
    body = request.get_json()
    if not isinstance(body, dict) or not isinstance(body.get("text"), str) or body.keys() - {"text", "delay"}:
        return {"error": "expected an object with `text` and an optional `delay`"}, 400

    delay = body.get("delay", 0)
    if not isinstance(delay, int | float) or not 0 <= delay <= DELAY_MAX_S:
        return {"error": f"delay must be from 0 to {DELAY_MAX_S} seconds"}, 400

    # A caller that repeats its key, as after a double click or a timeout, gets the same job.
    key = request.headers.get("Idempotency-Key")
    job = client.publish(TOPIC, {"text": body["text"]}, delay=delay, idempotency_key=key)
    return {"url": url_for("status", partition=job.partition, sequence=job.sequence)}, 202


@app.get(JOB_ROUTE)
def status(partition: int, sequence: int) -> ResponseReturnValue:
    job = client.job(TOPIC, (partition, sequence))
    words = int(result_file(partition, sequence).read_text()) if job["state"] == "acked" else None
    return {"state": job["state"], "attempts": job["attempts"], "error": job["last_error"], "words": words}


@app.delete(JOB_ROUTE)
def cancel(partition: int, sequence: int) -> ResponseReturnValue:
    try:
        job = client.cancel(TOPIC, (partition, sequence))
    except JobConflictError as error:
        return {"error": "the job is running or has ended", "state": error.state}, 409
    return {"state": job["state"]}


@app.errorhandler(MortarMQError)
@app.errorhandler(UnicodeEncodeError)
def report_error(error: Exception) -> ResponseReturnValue:
    if isinstance(error, NotFoundError):
        return {"error": "no such job"}, 404
    if isinstance(error, InvalidRequestError | UnicodeEncodeError):
        return {"error": str(error)}, 400

    app.logger.error("the broker failed: %s", error)
    return {"error": "try again, with the same Idempotency-Key"}, 503
