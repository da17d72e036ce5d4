"""A plain worker for the topic `mail`, which records each message as outages.py does. consumer.mjs mirrors it."""

import os

from app import record
from mortarmq import Client, Worker

Worker(Client(), "mail", lambda message: record("began", job=message.id), lease=int(os.environ["LEASE_S"])).run()
