"""Runs the handlers of `Worker` and `AsyncWorker`."""
