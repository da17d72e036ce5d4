"""The list of running test brokers. It is in the environment, so that child processes see it too."""

import os

_VARIABLE = "MORTARMQ_TEST_BROKERS"
_own: list[str] = []
"""Those that this process has started, because a test may clear or replace the environment."""


def urls() -> list[str]:
    """The newest is last."""
    listed = os.environ.get(_VARIABLE, "").split(",")
    return [url for url in listed if url and url not in _own] + _own


def add(url: str) -> None:
    _own.append(url)
    os.environ[_VARIABLE] = ",".join(urls())


def remove(url: str) -> None:
    others = [it for it in urls() if it != url]
    _own[:] = [it for it in _own if it != url]
    if others:
        os.environ[_VARIABLE] = ",".join(others)
    else:
        os.environ.pop(_VARIABLE, None)
