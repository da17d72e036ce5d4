"""The app that the variable APP describes as JSON. versions.mjs mirrors it."""

import json
import os

from app import declare
from mortarmq.tasks import App

description = json.loads(os.environ["APP"])
app = App(name=description["name"])

for name, options in description["tasks"].items():
    has_on_dead = options.pop("on_dead", False)
    task = declare(name, app=app, **options)
    if has_on_dead:
        task.on_dead(lambda job: None)
