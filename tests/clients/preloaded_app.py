"""The web application of `test_prefork.py`. It uses its client at import, before the server forks."""

import json
import os

from mortarmq import Client, MortarMQError

client = Client()
client.create_topic("orders", partitions=1, schema={"type": "object", "required": ["amount"]})


def application(request, start_response):
    try:
        result = client.publish("orders", json.load(request["wsgi.input"])).sequence
    except MortarMQError as error:
        result = type(error).__name__

    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"pid": os.getpid(), "result": result}).encode()]
