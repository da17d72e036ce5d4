"""Django support. As an entry in `INSTALLED_APPS`, it stores the jobs of a transaction in that transaction.

`mortarmq.django.tasks` is a backend for Django's tasks, `mortarmq.django.db` has `idempotent`, and
`mortarmq.django.testing` has a test runner.
"""
