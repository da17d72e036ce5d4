"""The web application of `test_prefork.py`. It uses its client at import, before the server forks."""

import json
import multiprocessing
import os
import sys

from mortarmq import Client, MortarMQError

client = Client()
client.create_topic("orders", partitions=1, schema={"type": "object", "required": ["amount"]})

# The client soon drops a socket that others use, so the workers send their first publishes together.
all_started = multiprocessing.Barrier(int(os.environ["WEB_CONCURRENCY"]))
started = set()
connected = set()
sys.addaudithook(lambda event, _: event == "socket.connect" and connected.add(os.getpid()))


def application(request, start_response):
    if os.getpid() not in started:
        started.add(os.getpid())
        all_started.wait()

    try:
        result = client.publish("orders", json.load(request["wsgi.input"])).sequence
    except MortarMQError as error:
        result = type(error).__name__

    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"has_own_connection": os.getpid() in connected, "result": result}).encode()]
