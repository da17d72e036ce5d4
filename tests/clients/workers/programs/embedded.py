"""Runs the app of the worker tests in a worker inside this program. embedded.mjs mirrors it."""

from app import app
from mortarmq.tasks import TaskWorker

TaskWorker(app, concurrency=1, lease_ahead=True).run()
