"""A Django project of one app, whose only mention of MortarMQ for its tasks is in `settings.py`."""
