"""An app whose jobs call an API on loopback, and pause their task or key at a 429. throttled.mjs mirrors it."""

import os
from contextlib import closing
from http.client import HTTPConnection

from mortarmq.tasks import App, Postpone, current_job

app = App()


@app.task
def call(tenant: str) -> None:
    with closing(HTTPConnection("127.0.0.1", int(os.environ["API_PORT"]))) as connection:
        connection.request("GET", f"/{os.environ['WORKER']}/{tenant}/{current_job().id}")
        response = connection.getresponse()

    if response.status == 429:
        pauses_key = os.environ["PAUSE"] == "key"
        raise Postpone(int(response.headers["Retry-After"]), pause_task=not pauses_key, pause_key=pauses_key)
