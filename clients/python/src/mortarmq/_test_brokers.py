"""Keeps tests away from real brokers. The list of test brokers is in the environment, for child processes."""

import os
import sys
import threading
import traceback

_VARIABLE = "MORTARMQ_TEST_BROKERS"
_own: list[str] = []
"""Those that this process has started, because a test may clear or replace the environment."""
_OPT_OUT = "MORTARMQ_TEST_REAL_BROKER"

without_redirect: set[object] = set()
"""The running test brokers of this process that leave every app its address, which may be that of a proxy."""
pytest_tests: set[object] = set()
"""The tests that pytest is running in this process. Its own variable is lost if a test clears the environment."""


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


def refuse_inside_test() -> None:
    """Comes before an app uses a broker that no test has started."""
    if is_test_running() and not without_redirect and os.environ.get(_OPT_OUT) != "1":
        raise RuntimeError(
            "a test is running without a test broker, so this app would use its real one; add the fixture "
            "`mortarmq_broker`, or run the test inside `with mortarmq.testing.Broker():`. "
            'For `manage.py test`, set `TEST_RUNNER = "mortarmq.django.testing.Runner"`. '
            f"To use the real broker, set {_OPT_OUT}=1"
        )


def is_test_running() -> bool:
    return bool(pytest_tests) or "PYTEST_CURRENT_TEST" in os.environ or _is_unittest_running()


def _is_unittest_running() -> bool:
    # Many programs import `unittest`. Its runners register their results, so this spares the others the search.
    if not getattr(sys.modules.get("unittest.signals"), "_results", None):
        return False

    frames = sys._current_frames()
    stack = traceback.walk_stack(frames.get(threading.main_thread().ident or 0))
    return any(frame.f_globals.get("__name__") == "unittest.suite" for frame, _ in stack)
