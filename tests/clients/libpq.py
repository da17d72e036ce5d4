"""Compares the relay with libpq, which psycopg brings."""

import os

import psycopg
import pytest


def is_accepted_by_libpq(url):
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError:
        return False
    return True


def assert_verdict(outbox, url, refusal=None, **variables):
    """Checks that libpq and the relay both connect, or that both fail and the relay's error has the text `refusal`."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("PG")]:
            patch.delenv(name)
        for name, value in ({"HOME": outbox.directory, "PGSYSCONFDIR": outbox.directory} | variables).items():
            patch.setenv(name, str(value))
        assert is_accepted_by_libpq(url) == (refusal is None), url

    done = outbox.status(url, **variables)
    assert (done.returncode == 0, (refusal or "") in done.stderr) == (refusal is None, True), (url, done.stderr)
    return done
