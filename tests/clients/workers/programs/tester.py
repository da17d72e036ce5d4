"""Starts a test broker and a child process, and waits to be killed. tester.mjs mirrors it."""

import os
import signal

from mortarmq.testing import Broker

with Broker() as broker:
    broker.restart()
    if os.fork() != 0:
        print("started", flush=True)
    signal.pause()
