"""Adds the guide's Sentry setup to the app, with a transport that only records. tracked.mjs mirrors it."""

import sentry_sdk
from hooks import app
from sentry_sdk.transport import Transport
from sentry_setup import report_to_sentry

from app import record


class Recorder(Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            record("sentry", level=event.get("level"), message=event.get("message"), tags=event.get("tags"))


sentry_sdk.get_client().transport = Recorder()
app.on_dead(report_to_sentry)
