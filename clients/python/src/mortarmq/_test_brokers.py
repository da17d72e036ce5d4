"""The list of running test brokers. It is in the environment, so that child processes see it too."""

import os

_VARIABLE = "MORTARMQ_TEST_BROKERS"


def urls() -> list[str]:
    """The newest is last."""
    listed = os.environ.get(_VARIABLE)
    return listed.split(",") if listed else []


def add(url: str) -> None:
    os.environ[_VARIABLE] = ",".join([*urls(), url])


def remove(url: str) -> None:
    if others := [it for it in urls() if it != url]:
        os.environ[_VARIABLE] = ",".join(others)
    else:
        os.environ.pop(_VARIABLE, None)
