"""Runs the handlers of `Worker` and `AsyncWorker` on the dispatcher of the task workers.

A handler has no middleware, arguments, result or steps, so it has a runner of its own, which costs less per message.
"""
