"""Django support. `mortarmq.django.tasks` is a backend for its tasks, and `mortarmq.django.db` has `idempotent`."""
